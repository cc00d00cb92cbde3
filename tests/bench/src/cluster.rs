//! Measures clusters in the shapes that users run: many partitions, a router, and moderate rates.

use crate::client::{Client, load, paced, post, request};
use crate::server::Server;
use crate::{ITEMS, create_table, fill, get, median, put};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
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
    let (router, mut rows) = ([server.router()?], Rows::new());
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

/// Calls etcd's gRPC interface for one key with `h2load`, and returns the requests per second.
fn over_grpc(server: &Server, method: &str, message: &[u8]) -> Result<f64> {
    let body = tempfile::NamedTempFile::new()?;
    std::fs::write(
        &body,
        [&[0][..], &u32::try_from(message.len())?.to_be_bytes(), message].concat(),
    )?;
    let start = |address: &SocketAddr| {
        let connections = CONNECTIONS.div_ceil(server.addresses.len());
        let options = format!(
            "-c{connections} -D{} --warm-up-time={} -Hcontent-type:application/grpc -Hte:trailers",
            MEASURED.as_secs(),
            WARM_UP.as_secs()
        );
        let mut command = Command::new("h2load");
        command.args(options.split(' ')).arg("-d").arg(body.path()).stdout(Stdio::piped());
        command.arg(format!("http://{address}/etcdserverpb.KV/{method}")).spawn()
    };
    let mut requests = 0.0;
    for client in server.addresses.iter().map(start).collect::<Result<Vec<_>, _>>()? {
        let report = String::from_utf8(client.wait_with_output()?.stdout)?;
        let succeeded = report.split_once(" succeeded").and_then(|(it, _)| it.rsplit(' ').next());
        requests += succeeded.context(report.clone())?.parse::<f64>()?;
    }
    Ok(requests / MEASURED.as_secs_f64())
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
    if Command::new("h2load").arg("--version").output().is_err() {
        eprintln!("etcd is not measured over gRPC, which requires h2load");
        return Ok(());
    }
    // Field 1 is the key, and field 2 of a put is its value.
    let (key, value) = (b"\x0a\x03key", [&b"\x12\x64"[..], &[b'x'; 100]].concat());
    let puts = over_grpc(&server, "Put", &[&key[..], &value].concat())?;
    rows.push(("puts/s, over gRPC".to_owned(), puts));
    rows.push(("strong gets/s, over gRPC".to_owned(), over_grpc(&server, "Range", key)?));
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
