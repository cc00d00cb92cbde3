//! The in-memory engine, with a crash model for the simulator.
//!
//! # Invariants
//!
//! - [`MemoryEngine::crash`] returns exactly the state at the last persist.
//!
//! Tested by the conformance suite and by `conformance::a_crash_leaves_what_was_persisted`.

use super::views::{self, OrderedStore, Versioned};
use super::{Batch, Engine, Op, Range, View, Visit};
use crate::StorageError;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, RwLock};

type Map = BTreeMap<Vec<u8>, Vec<u8>>;

/// An ordered key-value store in memory.
pub struct MemoryEngine {
    data: Arc<Versioned<MemoryMap>>,
    /// The snapshot taken by the last persist, or `None` if the engine does not simulate crashes.
    persisted: Option<Mutex<u64>>,
}

impl Default for MemoryEngine {
    fn default() -> Self {
        MemoryEngine::new()
    }
}

impl MemoryEngine {
    /// An empty engine that can simulate a crash. It keeps the old value of each key that changed since the last persist.
    pub fn new() -> Self {
        MemoryEngine::with(Map::new())
    }

    /// An empty engine that ignores persists, so that [`MemoryEngine::crash`] returns an empty engine.
    pub fn volatile() -> Self {
        MemoryEngine { data: Versioned::new(MemoryMap::default()), persisted: None }
    }

    fn with(map: Map) -> Self {
        let data = Versioned::new(MemoryMap { map: RwLock::new(map) });
        let persisted = Some(Mutex::new(data.open_snapshot()));
        MemoryEngine { data, persisted }
    }

    /// Returns the engine as a crash would leave it, with only the persisted data.
    pub fn crash(&self) -> MemoryEngine {
        let Some(persisted) = &self.persisted else { return MemoryEngine::volatile() };
        let snapshot = *persisted.lock().expect("the lock is not poisoned");
        self.data.with_snapshot(snapshot, |data, saved| {
            let mut map = data.read().clone();
            for (key, value) in saved {
                match value {
                    Some(value) => map.insert(key.clone(), value.to_vec()),
                    None => map.remove(key),
                };
            }
            MemoryEngine::with(map)
        })
    }
}

impl Engine for MemoryEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.data.ordered.get(key)
    }

    fn write(&self, batch: Batch) -> Result<(), StorageError> {
        self.data.write(batch)
    }

    fn may_wait(&self) -> bool {
        false
    }

    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        Ok(views::view(&self.data))
    }

    fn persist(&self) -> Result<(), StorageError> {
        if let Some(persisted) = &self.persisted {
            let mut snapshot = persisted.lock().expect("the lock is not poisoned");
            let now = self.data.open_snapshot();
            self.data.close_snapshot(std::mem::replace(&mut snapshot, now));
        }
        Ok(())
    }

    fn scan(&self, range: Range, visit: Visit<'_>) -> Result<(), StorageError> {
        // The scan uses a view, so that the visitor runs without a lock.
        self.view()?.scan(range, visit)
    }

    fn disk_bytes(&self) -> u64 {
        0
    }
}

#[derive(Default)]
struct MemoryMap {
    map: RwLock<Map>,
}

impl MemoryMap {
    fn read(&self) -> std::sync::RwLockReadGuard<'_, Map> {
        self.map.read().expect("the lock is not poisoned")
    }
}

impl OrderedStore for MemoryMap {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        Ok(self.read().get(key).cloned())
    }

    fn apply(&self, batch: Batch) -> Result<(), StorageError> {
        let mut map = self.map.write().expect("the lock is not poisoned");
        for op in batch.ops {
            match op {
                Op::Put(key, value) => map.insert(key, value),
                Op::Delete(key) => map.remove(&key),
            };
        }
        Ok(())
    }

    fn scan(&self, range: &Range, visit: Visit<'_>) -> Result<(), StorageError> {
        let map = self.read();
        let mut found = map.range::<[u8], _>(range.bounds());
        // Whether the visitor stopped or the range ended, the scan is done.
        let _ = if range.reverse {
            found.rev().try_for_each(|(key, value)| visit(key, value))
        } else {
            found.try_for_each(|(key, value)| visit(key, value))
        };
        Ok(())
    }
}
