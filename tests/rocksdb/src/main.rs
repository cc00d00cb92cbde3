//! How fast RocksDB is under the load that `cargo bench -p meridian-storage` measures our engine by.
//!
//! `apt-get install librocksdb-dev libclang-dev`, then
//! `ROCKSDB_LIB_DIR=/usr/lib/x86_64-linux-gnu ROCKSDB_INCLUDE_DIR=/usr/include cargo run --release [PERCENT]`.
//! It runs as our engine does: without a journal, with as much memory, a persist makes files.

#[path = "../../../crates/storage/benches/engine/measure.rs"]
mod measure;

use meridian_storage::{Batch, Control, Engine, Op, Range, StorageError, View};
use rocksdb::{
    BlockBasedOptions, Cache, DB, DBCompressionType, IteratorMode, Options, WriteBatch,
    WriteOptions,
};
use std::path::Path;
use std::sync::Arc;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

struct Rocks(DB);

fn error(e: rocksdb::Error) -> StorageError {
    let source = std::io::Error::other(e);
    StorageError::Io { action: "use", path: "rocksdb".into(), cause: source }
}

impl Engine for Rocks {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.0.get(key).map_err(error)
    }

    fn write(&self, batch: Batch) -> Result<(), StorageError> {
        let mut writes = WriteBatch::default();
        for op in batch.ops {
            match op {
                Op::Put(key, value) => writes.put(key, value),
                Op::Delete(key) => writes.delete(key),
            }
        }
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.0.write_opt(writes, &options).map_err(error)
    }

    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        unreachable!("the benchmark takes no view")
    }

    fn persist(&self) -> Result<(), StorageError> {
        self.0.flush().map_err(error)
    }

    /// Of all keys: the load asks for nothing else.
    fn scan(
        &self,
        _: Range,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Control,
    ) -> Result<(), StorageError> {
        for row in self.0.iterator(IteratorMode::Start) {
            let (key, value) = row.map_err(error)?;
            if visit(&key, &value) == Control::Break(()) {
                break;
            }
        }
        Ok(())
    }

    fn disk_bytes(&self) -> u64 {
        let live = self.0.property_int_value("rocksdb.total-sst-files-size");
        live.ok().flatten().unwrap_or(0)
    }
}

fn open(dir: &Path) -> Arc<dyn Engine> {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(&Cache::new_lru_cache(64 << 20).expect("there is memory"));
    blocks.set_bloom_filter(10.0, false);
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&blocks);
    options.set_write_buffer_size(16 << 20);
    options.set_max_write_buffer_number(4);
    options.increase_parallelism(2);
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_compression_type(DBCompressionType::None);
    options.set_bottommost_compression_type(DBCompressionType::Lz4);
    Arc::new(Rocks(DB::open(&options, dir).expect("the directory is new")))
}

fn main() {
    measure::all(open, std::env::args().find_map(|word| word.parse().ok()).unwrap_or(100));
}
