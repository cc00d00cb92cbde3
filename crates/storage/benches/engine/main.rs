//! How fast an engine is, and how much it writes: `cargo bench -p meridian-storage [-- sled | encrypted] [PERCENT]`.
//!
//! Items of 100 bytes and of 1 KB with keys in no order, as those of a table are: loaded, overwritten, read
//! one by one and all together. `written` is what the process gave to the disk for each byte of items.
//! `tests/rocksdb` measures RocksDB by the same load.

#![expect(clippy::disallowed_methods, reason = "it measures time")]

mod measure;

use meridian_storage::{Cipher, DataKey, Engine, EngineKind, EngineOptions, open_engine};
use std::cell::Cell;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

thread_local! {
    static DRAWN: Cell<u64> = const { Cell::new(1) };
}

/// Encrypts with nonces that only have to differ.
fn cipher() -> Cipher {
    let draw = |bytes: &mut [u8]| {
        for part in bytes.chunks_mut(8) {
            DRAWN.set(DRAWN.get().wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1));
            part.copy_from_slice(&DRAWN.get().to_be_bytes()[..part.len()]);
        }
    };
    Cipher::new(&DataKey { number: 1, secret: [1; 32] }, &[], draw)
}

fn open(kind: EngineKind, dir: &Path, cipher: Option<Cipher>) -> Arc<dyn Engine> {
    let mb = 1 << 20;
    let options = EngineOptions {
        memory_bytes: 64 * mb,
        cache_bytes: 64 << 20,
        open_files: 4096,
        now: || STARTED.elapsed(),
        cipher,
    };
    open_engine(kind, dir, &options).expect("the directory is new")
}

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let is_asked = |word: &str| words.iter().any(|asked| asked == word);
    let open: measure::Open = if is_asked("sled") {
        |dir| open(EngineKind::Sled, dir, None)
    } else if is_asked("encrypted") {
        |dir| open(EngineKind::Lsm, dir, Some(cipher()))
    } else {
        |dir| open(EngineKind::Lsm, dir, None)
    };
    measure::all(open, words.iter().find_map(|word| word.parse().ok()).unwrap_or(100));
}
