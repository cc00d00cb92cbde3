//! Measures clusters in the shapes that users run: many partitions, a router, and moderate rates.

use crate::client::{Client, load, paced, post, request};
use crate::server::Server;
use crate::{ITEMS, create_table, fill, get, median, put};
use anyhow::{Result, ensure};
use serde_json::json;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const CONNECTIONS: usize = 128;
const WARM_UP: Duration = Duration::from_secs(1);
const MEASURED: Duration = Duration::from_secs(4);
/// Requests per second at which little is batched.
const MODERATE_RATE: u32 = 300;
const REGIONS: [&str; 3] = ["a", "b", "c"];

type Make = fn(u64) -> Vec<u8>;
/// Named figures of one program in one round.
type Rows = Vec<(String, f64)>;

/// Requests per second.
fn throughput(addresses: &[SocketAddr], make: Make) -> Result<f64> {
    let first = load(addresses, CONNECTIONS, WARM_UP, make)?.requests;
    let began = Instant::now();
    let requests = load(addresses, CONNECTIONS, MEASURED, |n| make(first + n))?.requests;
    Ok(requests as f64 / began.elapsed().as_secs_f64())
}

/// CPU time of all nodes per request, in µs.
fn cost(server: &Server, make: Make) -> Result<f64> {
    paced(&server.addresses, MODERATE_RATE, WARM_UP, make)?;
    let before = server.processor_time()?;
    let requests = paced(&server.addresses, MODERATE_RATE, MEASURED, make)?;
    Ok((server.processor_time()? - before).as_secs_f64() * 1e6 / requests as f64)
}

fn three_nodes(program: &Path, partitions: u32, rows: &mut Rows) -> Result<()> {
    let server = Server::playground(program, 3, &format!("--regions a --partitions {partitions}"))?;
    fill(&server)?;
    let router = [server.router()?];
    for (name, make) in [("puts", put as Make), ("strong gets", |n| get(n, true))] {
        for (path, addresses) in
            [("at the nodes", &server.addresses[..]), ("at the router", &router)]
        {
            let row = format!("{name}/s, {partitions} partitions, {path}");
            rows.push((row, throughput(addresses, make)?));
        }
        if partitions == 4 {
            rows.push((format!("µs of CPU time, {MODERATE_RATE} {name}/s"), cost(&server, make)?));
        }
    }
    Ok(())
}

fn add_replica(client: &mut Client, region: &str) -> Result<()> {
    let update =
        json!({"TableName": "items", "ReplicaUpdates": [{"Create": {"RegionName": region}}]});
    client.call(&request("UpdateTable", &update.to_string()))?;
    let (describe, began) = (request("DescribeTable", r#"{"TableName":"items"}"#), Instant::now());
    loop {
        let table = String::from_utf8_lossy(client.call(&describe)?);
        if table.contains(&format!("\"{region}\"")) && !table.contains("ATING\"") {
            return Ok(());
        }
        ensure!(began.elapsed() < Duration::from_secs(60), "{region} gets no replica: {table}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn nine_nodes(program: &Path, rows: &mut Rows) -> Result<()> {
    let options = format!("--regions {} --latency 60ms", REGIONS.join(","));
    let server = Server::playground(program, 3, &options)?;
    let mut client = create_table(&server)?;
    std::thread::sleep(MEASURED);
    let before = server.processor_time()?;
    std::thread::sleep(MEASURED);
    let idle = (server.processor_time()? - before).as_secs_f64() / MEASURED.as_secs_f64();
    rows.push(("% of a core, nine idle nodes".to_owned(), idle * 100.0));
    REGIONS[1..].iter().try_for_each(|region| add_replica(&mut client, region))?;
    let row = format!("µs of CPU time, {MODERATE_RATE} puts/s to a global table on nine nodes");
    rows.push((row, cost(&server, put)?));
    Ok(())
}

/// The gateway expects Base64, which any run of four digits is.
fn etcd(program: &Path, rows: &mut Rows) -> Result<()> {
    let server = Server::etcd(program)?;
    let put: Make =
        |n| post("/v3/kv/put", &format!(r#"{{"key":"{:012}","value":"{n:0136}"}}"#, n % ITEMS));
    let get: Make = |n| post("/v3/kv/range", &format!(r#"{{"key":"{:012}"}}"#, n * 7919 % ITEMS));
    for (name, make) in [("puts", put), ("strong gets", get)] {
        let row = format!("{name}/s, 256 partitions, at the nodes");
        rows.push((row, throughput(&server.addresses, make)?));
    }
    Ok(())
}

fn measure(program: &Path) -> Result<Rows> {
    let mut rows = Rows::new();
    if program.ends_with("etcd") {
        etcd(program, &mut rows)?;
    } else {
        three_nodes(program, 4, &mut rows)?;
        three_nodes(program, 256, &mut rows)?;
        nine_nodes(program, &mut rows)?;
    }
    Ok(rows)
}

/// Measures the programs in turn, and prints the medians.
pub fn run(programs: &[PathBuf], rounds: usize) -> Result<()> {
    let mut figures = BTreeMap::<String, Vec<Vec<f64>>>::new();
    for round in 1..=rounds {
        for (column, program) in programs.iter().enumerate() {
            for (row, value) in measure(program)? {
                // `tests/support/figure_tables.py` reads these lines.
                eprintln!("round {round}, {}: {row}: {value:.0}", program.display());
                let columns =
                    figures.entry(row).or_insert_with(|| vec![Vec::new(); programs.len()]);
                columns[column].push(value);
            }
        }
    }
    let names: Vec<_> = programs.iter().map(|it| it.display().to_string()).collect();
    println!("| median of {rounds} rounds | {} |", names.join(" | "));
    println!("|---|{}", "---|".repeat(names.len()));
    for (row, columns) in figures {
        let cell = |all: &Vec<f64>| match all.is_empty() {
            true => "–".to_owned(),
            false => format!("{:.0}", median(all)),
        };
        println!("| {row} | {} |", columns.iter().map(cell).collect::<Vec<_>>().join(" | "));
    }
    Ok(())
}
