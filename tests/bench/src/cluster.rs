//! Measures clusters in the shapes that users run: many partitions, a router, and moderate rates.

use crate::client::{Client, Connection, load, load_over, paced, request};
use crate::grpc::{Channel, field};
use crate::server::Server;
use crate::{ITEMS, create_table, fill, get, median, put, value};
use anyhow::{Result, ensure};
use serde_json::json;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const CONNECTIONS: usize = 128;
const WARM_UP: Duration = Duration::from_secs(1);
const MEASURED: Duration = Duration::from_secs(4);
/// Enough for 2,048 sleeping partitions to wake on two cores, and for the router to learn their leaders.
const WAKING: Duration = Duration::from_secs(25);
/// Requests per second at which little is batched.
const MODERATE_RATE: u32 = 300;
const REGIONS: [&str; 3] = ["a", "b", "c"];

type Make = fn(u64) -> Vec<u8>;
/// Named figures of one program in one round.
type Rows = Vec<(String, f64)>;

/// Requests per second.
fn throughput(addresses: &[SocketAddr], make: Make) -> Result<f64> {
    rate_over(Client::connect, addresses, make)
}

fn rate_over<C: Connection>(
    connect: impl Fn(SocketAddr) -> Result<C> + Sync + Copy,
    addresses: &[SocketAddr],
    make: Make,
) -> Result<f64> {
    let first = load_over(connect, addresses, CONNECTIONS, WARM_UP, make)?.requests;
    let began = Instant::now();
    let later = |n: u64| make(first + n);
    let requests = load_over(connect, addresses, CONNECTIONS, MEASURED, later)?.requests;
    Ok(requests as f64 / began.elapsed().as_secs_f64())
}

/// CPU time of all nodes per request, in µs.
fn cost(server: &Server, make: Make) -> Result<f64> {
    paced(&server.addresses, MODERATE_RATE, WARM_UP, make)?;
    let before = server.processor_time()?;
    let requests = paced(&server.addresses, MODERATE_RATE, MEASURED, make)?;
    Ok((server.processor_time()? - before).as_secs_f64() * 1e6 / requests as f64)
}

/// What the nodes do for 100 puts through the router.
fn work_per_put(server: &Server, rows: &mut Rows) -> Result<()> {
    let counts = || -> Result<[f64; 2]> {
        let calls =
            server.metric(&["meridian_transport_messages_total", "\"sent\"", "\"raft\""])?;
        Ok([calls, server.metric(&["meridian_log_sync_seconds_count"])?])
    };
    let before = counts()?;
    let puts = load(&[server.router()?], CONNECTIONS, WARM_UP, put)?.requests as f64;
    for ((name, after), before) in ["Raft calls", "syncs"].into_iter().zip(counts()?).zip(before) {
        rows.push((
            format!("{name} for 100 puts, 256 partitions"),
            (after - before) * 100.0 / puts,
        ));
    }
    Ok(())
}

/// The rate of one table before and after its 256 partitions are split three times.
fn split(program: &Path) -> Result<Rows> {
    let server = Server::playground(program, 3, "--regions a --partitions 256")?;
    fill(&server)?;
    let router = [server.router()?];
    let mut rows = Rows::new();
    for (partitions, splits) in [(256, 0), (2048, 3)] {
        (0..splits).try_for_each(|_| server.admin(program, "partition split items"))?;
        let row = format!("puts/s, {partitions} partitions, at the router");
        rows.push((format!("{row}, while waking"), throughput(&router, put)?));
        load(&router, CONNECTIONS, WAKING, put)?;
        rows.push((row, throughput(&router, put)?));
    }
    Ok(rows)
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
        if partitions == 256 && name == "puts" {
            work_per_put(&server, rows)?;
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
    let describe = request("DescribeTable", r#"{"TableName":"items"}"#);
    let began = Instant::now();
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

/// The `PutRequest` of etcd for an item of `fill`.
fn etcd_put(n: u64) -> Vec<u8> {
    [etcd_key(n), field(0x12, value().as_bytes())].concat()
}

/// A request with only a key, which is a linearizable `RangeRequest`.
fn etcd_key(n: u64) -> Vec<u8> {
    field(0x0a, format!("k{}", n % ITEMS).as_bytes())
}

/// Measures etcd with as many keys, value bytes and connections as Meridian.
fn etcd(program: &Path, rows: &mut Rows) -> Result<()> {
    let server = Server::etcd(program)?;
    let mut transactions = Channel::connect(server.addresses[0], "Txn")?;
    for first in (0..ITEMS).step_by(100) {
        // Field 2 of a transaction is an operation, and field 2 of an operation is a put.
        let puts = (first..first + 100).flat_map(|n| field(0x12, &field(0x12, &etcd_put(n))));
        transactions.send(&Vec::from_iter(puts))?;
    }
    let get: Make = |n| etcd_key(n.wrapping_mul(7919));
    for (name, method, make) in [("puts", "Put", etcd_put as Make), ("strong gets", "Range", get)] {
        let connect = |address: SocketAddr| Channel::connect(address, method);
        rows.push((format!("{name}/s, over gRPC"), rate_over(connect, &server.addresses, make)?));
    }
    Ok(())
}

fn measure(program: &Path) -> Result<Rows> {
    let mut rows = Rows::new();
    if program.ends_with("etcd") {
        etcd(program, &mut rows)?;
    } else {
        for partitions in [4, 16, 256] {
            three_nodes(program, partitions, &mut rows)?;
        }
        nine_nodes(program, &mut rows)?;
    }
    Ok(rows)
}

pub fn run(programs: &[PathBuf], rounds: usize) -> Result<()> {
    compare(programs, rounds, measure)
}

pub fn run_split(programs: &[PathBuf], rounds: usize) -> Result<()> {
    compare(programs, rounds, split)
}

/// Measures the programs in turn, and prints the medians.
fn compare(programs: &[PathBuf], rounds: usize, measure: fn(&Path) -> Result<Rows>) -> Result<()> {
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
