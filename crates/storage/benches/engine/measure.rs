//! The load that engines are compared by.

use meridian_storage::{Batch, Control, Engine, Range};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

/// Items written in one batch.
const BATCH: u64 = 100;
/// Items that are read one by one.
const READ: u64 = 300_000;
/// Bytes written between two persists.
const PERSIST_BYTES: u64 = 64 * 1024 * 1024;

/// Mixes a number, so that keys come in no order.
fn mixed(n: u64) -> u64 {
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}

fn key(n: u64) -> Vec<u8> {
    let mut key = vec![1, 0, 0, 0, 0, 0, 0, 0, 7];
    key.extend_from_slice(&mixed(n).to_be_bytes());
    key.extend_from_slice(format!("item-{n:08}").as_bytes());
    key
}

/// Half of it repeats, as text does.
fn value(n: u64, bytes: usize) -> Vec<u8> {
    let words =
        (0u64..).map(|at| if at % 2 == 0 { mixed(n ^ (at << 32)) } else { 0x2074_6865_2071_7569 });
    let mut value: Vec<u8> = words.take(bytes / 8 + 1).flat_map(u64::to_be_bytes).collect();
    value.truncate(bytes);
    value
}

/// Bytes that this process gave to the disk; NaN where the system does not count them.
fn written() -> f64 {
    if !cfg!(target_os = "linux") {
        return f64::NAN;
    }
    let text = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    line.and_then(|bytes| bytes.parse().ok()).unwrap_or(f64::NAN)
}

fn write(engine: &dyn Engine, numbers: impl Iterator<Item = u64>, bytes: usize, salt: u64) {
    let mut batch = Batch::new();
    let mut since = 0;
    for n in numbers {
        batch.put(key(n), value(n ^ salt, bytes));
        if batch.len() as u64 == BATCH {
            since += BATCH * bytes as u64;
            engine.write(std::mem::take(&mut batch)).expect("there is room");
            if since >= PERSIST_BYTES {
                engine.persist().expect("there is room");
                since = 0;
            }
        }
    }
    engine.write(batch).expect("there is room");
    engine.persist().expect("there is room");
}

/// Opens an engine in a new folder.
pub type Open = fn(&Path) -> Arc<dyn Engine>;

/// Measures 5 M items of 100 bytes and 1 M of 1 KB, or a part of that.
pub fn all(open: Open, percent: u64) {
    measure(open, 50_000 * percent, 100);
    measure(open, 10_000 * percent, 1000);
}

fn measure(open: Open, items: u64, bytes: usize) {
    let dir = tempfile::tempdir().expect("there is room");
    let engine = open(dir.path());
    let stored = (items * (bytes as u64 + 30)) as f64;
    println!("{items} items of {bytes} bytes");
    let time = |what: &str, count: u64, work: &mut dyn FnMut()| {
        let began = Instant::now();
        let before = written();
        work();
        let seconds = began.elapsed().as_secs_f64();
        let written = written() - before;
        let rate = count as f64 / seconds;
        println!(
            "  {what:<14}{rate:>12.0} items/s{seconds:>9.1} s{:>7.2} written",
            written / stored
        );
    };
    time("load", items, &mut || write(engine.as_ref(), 0..items, bytes, 0));
    time("overwrite", items, &mut || {
        write(engine.as_ref(), (0..items).map(|n| mixed(n) % items), bytes, 1);
    });
    time("read", READ, &mut || {
        let found = (0..READ)
            .filter(|n| engine.get(&key(mixed(*n) % items)).expect("it is readable").is_some());
        assert_eq!(found.count() as u64, READ);
    });
    time("read missing", READ, &mut || {
        let found =
            (0..READ).filter(|n| engine.get(&key(items + *n)).expect("it is readable").is_some());
        assert_eq!(found.count(), 0);
    });
    time("scan", items, &mut || {
        let mut found = 0;
        let count = &mut |_: &[u8], _: &[u8]| {
            found += 1;
            Control::Continue(())
        };
        engine.scan(Range::all(), count).expect("it is readable");
        assert_eq!(found, items);
    });
    println!("  on disk{:>39.2} for each byte", engine.disk_bytes() as f64 / stored);
}
