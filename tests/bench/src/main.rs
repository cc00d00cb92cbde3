//! Measures the processor time that servers need for each request: see `run.sh`.

mod bare;
mod client;
mod cluster;
mod grpc;
mod server;

use anyhow::{Context, Result, ensure};
use client::{Client, load, request};
use serde_json::json;
use server::Server;
use std::collections::BTreeMap;
use std::io::{Seek, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const ROUNDS: usize = 3;
const CONNECTIONS: usize = 32;
const WARM_UP: Duration = Duration::from_millis(500);
/// The servers take turns this short, because the speed of a shared machine drifts by 20 % within seconds.
const TURN: Duration = Duration::from_millis(250);
const TURNS: usize = 12;
/// Items that are read.
const ITEMS: u64 = 10_000;
/// Items of the partition key that is queried.
const QUERIED: u64 = 100;

/// What is measured: its name, and the request with a number.
type Case = (&'static str, fn(u64) -> Vec<u8>);

const CASES: [Case; 7] = [
    ("GetItem, strong", |n| get(n, true)),
    ("GetItem, eventual", |n| get(n, false)),
    ("PutItem", put),
    ("UpdateItem with a condition", |n| {
        let body = json!({"TableName": "items", "Key": key(n), "UpdateExpression": "SET v = :v",
            "ConditionExpression": "attribute_exists(pk)",
            "ExpressionAttributeValues": {":v": {"S": value()}}});
        request("UpdateItem", &body.to_string())
    }),
    ("Query, 100 items", |_| {
        let body = json!({"TableName": "items", "KeyConditionExpression": "pk = :p",
            "ExpressionAttributeValues": {":p": {"S": "queried"}}});
        request("Query", &body.to_string())
    }),
    ("BatchWriteItem, 25 items", |n| {
        let puts: Vec<_> =
            (0..25).map(|i| json!({"PutRequest": {"Item": item(n * 25 + i)}})).collect();
        request("BatchWriteItem", &json!({"RequestItems": {"items": puts}}).to_string())
    }),
    ("TransactWriteItems, 4 items", |n| {
        let puts: Vec<_> = (0..4)
            .map(|i| json!({"Put": {"TableName": "items", "Item": item(n * 4 + i)}}))
            .collect();
        request("TransactWriteItems", &json!({"TransactItems": puts}).to_string())
    }),
];

/// Another one each time: what changes nothing costs less.
fn value() -> String {
    static WRITTEN: AtomicU64 = AtomicU64::new(0);
    format!("{:0100}", WRITTEN.fetch_add(1, Ordering::Relaxed))
}

fn key(n: u64) -> serde_json::Value {
    json!({"pk": {"S": format!("k{}", n % ITEMS)}, "sk": {"S": "s"}})
}

fn item(n: u64) -> serde_json::Value {
    let mut item = key(n);
    item["v"] = json!({"S": value()});
    item
}

fn put(n: u64) -> Vec<u8> {
    request("PutItem", &json!({"TableName": "items", "Item": item(n)}).to_string())
}

fn get(n: u64, strong: bool) -> Vec<u8> {
    // Each item once in a while, in no order.
    let key = key(n.wrapping_mul(7919));
    request(
        "GetItem",
        &json!({"TableName": "items", "Key": key, "ConsistentRead": strong}).to_string(),
    )
}

fn create_table(server: &Server) -> Result<Client> {
    let mut client = Client::connect(server.addresses[0])?;
    let attribute = |name| json!({"AttributeName": name, "AttributeType": "S"});
    let table = json!({"TableName": "items", "BillingMode": "PAY_PER_REQUEST",
        "AttributeDefinitions": [attribute("pk"), attribute("sk")],
        "KeySchema": [{"AttributeName": "pk", "KeyType": "HASH"},
            {"AttributeName": "sk", "KeyType": "RANGE"}]});
    let create = request("CreateTable", &table.to_string());
    let describe = request("DescribeTable", r#"{"TableName":"items"}"#);
    let until = Instant::now();
    // Nodes answer before their region has a leader.
    while let Err(refused) = client.call(&create).map(drop) {
        let is_early = refused.to_string().starts_with("HTTP/1.1 503");
        ensure!(is_early && until.elapsed() < Duration::from_secs(30), refused);
        std::thread::sleep(Duration::from_millis(20));
    }
    while !String::from_utf8_lossy(client.call(&describe)?).contains(r#""ACTIVE""#) {
        ensure!(until.elapsed() < Duration::from_secs(30), "the table does not become active");
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(client)
}

fn fill(server: &Server) -> Result<()> {
    let mut client = create_table(server)?;
    let queried = (0..QUERIED).map(
        |n| json!({"pk": {"S": "queried"}, "sk": {"S": format!("s{n:04}")}, "v": {"S": value()}}),
    );
    let items: Vec<_> = (0..ITEMS).map(item).chain(queried).collect();
    for some in items.chunks(25) {
        let puts: Vec<_> = some.iter().map(|item| json!({"PutRequest": {"Item": item}})).collect();
        client.call(&request(
            "BatchWriteItem",
            &json!({"RequestItems": {"items": puts}}).to_string(),
        ))?;
    }
    Ok(())
}

/// Figures by row and column, one for each round.
type Figures = BTreeMap<(usize, usize), Vec<f64>>;

/// The indexes of the servers in the order of their turns. Each pass begins with another server.
fn turns(servers: usize) -> impl Iterator<Item = usize> {
    (0..TURNS).flat_map(move |pass| (0..servers).map(move |at| (at + pass) % servers))
}

/// The CPU time per request of each server, µs. It includes work that a server defers beyond its turn.
fn cost(servers: &[Server], make: fn(u64) -> Vec<u8>) -> Result<Vec<f64>> {
    for server in servers {
        load(&server.addresses, CONNECTIONS, WARM_UP, make)?;
    }
    let times = || servers.iter().map(Server::processor_time).collect::<Result<Vec<_>>>();
    let before = times()?;
    let mut requests = vec![0; servers.len()];
    for at in turns(servers.len()) {
        let first = requests[at];
        requests[at] +=
            load(&servers[at].addresses, CONNECTIONS, TURN, |n| make(first + n))?.requests;
    }
    let used = times()?.into_iter().zip(before).map(|(after, before)| after - before);
    Ok(used
        .zip(requests)
        .map(|(used, requests)| used.as_secs_f64() * 1e6 / requests as f64)
        .collect())
}

/// The median latency of each server for one client that sends one request at a time, µs.
fn alone(servers: &[Server], make: fn(u64) -> Vec<u8>) -> Result<Vec<f64>> {
    let mut latencies = vec![Vec::new(); servers.len()];
    for at in turns(servers.len()) {
        let first = latencies[at].len() as u64;
        let counted = load(&servers[at].addresses[..1], 1, TURN, |n| make(first + n))?;
        latencies[at].extend(counted.latencies.iter().map(|it| it.as_secs_f64() * 1e6));
    }
    ensure!(latencies.iter().all(|it| !it.is_empty()), "a server did not respond");
    Ok(latencies.iter().map(|it| median(it)).collect())
}

/// Median time of a small write with its sync where the servers keep their data, µs.
fn sync() -> Result<f64> {
    const BLOCK: [u8; 4096] = [1; _];
    let mut file = tempfile::tempfile()?;
    (0..256).try_for_each(|_| file.write_all(&BLOCK))?;
    file.sync_all()?;
    file.rewind()?;
    let mut times = Vec::new();
    for _ in 0..3000 {
        let began = Instant::now();
        file.write_all(&BLOCK[..300])?;
        file.sync_data()?;
        times.push(began.elapsed().as_secs_f64() * 1e6);
    }
    Ok(median(&times))
}

fn measure(servers: &[Server], columns: &[usize], figures: &mut Figures) -> Result<()> {
    servers.iter().try_for_each(fill)?;
    let costs = CASES.into_iter().map(|(name, make)| cost(servers, make).context(name));
    let latencies = [0, 2].into_iter().map(|case| alone(servers, CASES[case].1));
    for (row, values) in costs.chain(latencies).enumerate() {
        for (column, value) in columns.iter().zip(values?) {
            figures.entry((row, *column)).or_default().push(value);
        }
    }
    Ok(())
}

fn median(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_unstable_by(f64::total_cmp);
    values[values.len() / 2]
}

fn print(columns: &[String], figures: &Figures) {
    let names = CASES.iter().map(|(name, _)| *name);
    let latencies = ["one client alone: GetItem, strong, p50", "one client alone: PutItem, p50"];
    println!("\nµs of processor time for each request, median of {ROUNDS} rounds\n");
    println!("| | {} |", columns.join(" | "));
    println!("|---|{}", "---|".repeat(columns.len()));
    for (row, name) in names.chain(latencies).enumerate() {
        let cells = (0..columns.len()).map(|column| {
            figures
                .get(&(row, column))
                .map_or("–".to_owned(), |all| format!("{:.0}", median(all)))
        });
        println!("| {name} | {} |", cells.collect::<Vec<_>>().join(" | "));
    }
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [mode, port] = arguments.as_slice()
        && mode == "bare-server"
    {
        return bare::serve(([127, 0, 0, 1], port.parse()?).into());
    }
    let programs: Vec<PathBuf> = arguments.iter().map(PathBuf::from).collect();
    match arguments.first().map(String::as_str) {
        Some("--cluster") => return cluster::run(&programs[1..], ROUNDS),
        Some("--cluster-once") => return cluster::run(&programs[1..], 1),
        Some("--split") => return cluster::run_split(&programs[1..], ROUNDS),
        _ => {}
    }
    let mut columns = vec!["bare server".to_owned()];
    for program in &programs {
        let name = program.file_name().context("a program is a file")?.to_string_lossy();
        columns.extend([format!("{name}, one node"), format!("{name}, three nodes")]);
    }
    let mut figures = Figures::new();
    let mut syncs = Vec::new();
    for round in 1..=ROUNDS {
        eprintln!("round {round} of {ROUNDS}");
        let bare = [Server::bare()?];
        for row in [0, 2] {
            figures.entry((row, 0)).or_default().extend(cost(&bare, CASES[row].1)?);
        }
        drop(bare);
        syncs.push(sync()?);
        for (offset, nodes) in [(1, 1), (2, 3)] {
            let mut servers = Vec::new();
            let mut columns = Vec::new();
            for (number, program) in programs.iter().enumerate() {
                if let Some(server) = Server::of(program, nodes)? {
                    servers.push(server);
                    columns.push(2 * number + offset);
                }
            }
            measure(&servers, &columns, &mut figures)?;
        }
    }
    print(&columns, &figures);
    println!("\nA sync of the disk: {:.0} µs", median(&syncs));
    Ok(())
}
