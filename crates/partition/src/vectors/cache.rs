//! The inverted lists of one partition of a vector index. They are derived from its entries, and are never stored.
//!
//! The cache covers the keys below some key, so it is useful while it is filled and if only a part of it fits into memory.
//! After a new training, the vectors move from the previous lists to the current ones in key order.
//!
//! # Invariants
//!
//! - Each covered entry is in exactly one set of lists, as of `position` or later.
//! - After an error, the cache must be cleared.
//!
//! Tested by `vectors/tests.rs`.

use super::entries::{self, Entry};
use super::filter;
use super::nearest::{InvertedLists, Training};
use super::request::SearchRequest;
use crate::PartitionError;
use crate::layout::PartitionSpec;
use meridian_base::{Position, TableId};
use meridian_model::{DistanceFunction, KeyRange};
use meridian_storage::View;

/// The centroids are trained again after as many changes as the partition had entries, and at least this many.
const RETRAINING_CHANGES_MIN: u64 = 1024;
/// After drift, the number of changes before the next training is divided by this. The remaining delay bounds the share
/// of the time that is spent on training.
const DRIFT_SPEEDUP: u64 = 64;

/// The lists of one training, and the exclusive end of the keys that they cover; `None` if they reach the end of the
/// partition.
struct Generation {
    lists: InvertedLists,
    end: Option<Vec<u8>>,
}

impl Generation {
    fn covers(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }
}

pub struct VectorCache {
    pub(super) table: TableId,
    pub(super) range: KeyRange,
    distance: DistanceFunction,
    dimensions: usize,
    pub(super) inline_filters: Vec<String>,
    /// The current generation and possibly the previous one, which begins where the current one ends.
    generations: Vec<Generation>,
    position: Position,
    retrain_at: Position,
    retrain_after_drift_at: Position,
}

/// Vectors from evenly spaced entries.
pub struct Sample {
    vectors: Vec<Vec<f32>>,
    size: usize,
    entries: usize,
    scanned: usize,
    unread: KeyRange,
    begun_at: Position,
}

impl VectorCache {
    /// An empty cache for the index that a request searches.
    pub fn new(spec: &PartitionSpec, request: &SearchRequest) -> Self {
        VectorCache {
            table: spec.table,
            range: spec.range.clone(),
            distance: request.query.distance(),
            dimensions: request.query.vector().len(),
            inline_filters: request.inline_filters.clone(),
            generations: Vec::new(),
            position: Position(0),
            retrain_at: Position(0),
            retrain_after_drift_at: Position(0),
        }
    }

    pub fn position(&self) -> Position {
        self.position
    }

    pub fn bytes(&self) -> usize {
        self.lists().map(InvertedLists::bytes).sum()
    }

    pub fn vectors(&self) -> usize {
        self.lists().map(InvertedLists::vectors).sum()
    }

    pub(super) fn lists(&self) -> impl Iterator<Item = &InvertedLists> {
        self.generations.iter().map(|generation| &generation.lists)
    }

    /// The keys that a search must scan.
    pub fn uncached(&self) -> Option<KeyRange> {
        self.generations.last().map_or(Some(self.range.clone()), |last| self.range_after(last))
    }

    fn range_after(&self, generation: &Generation) -> Option<KeyRange> {
        Some(KeyRange { start: generation.end.clone()?, end: self.range.end.clone() })
    }

    pub fn needs_training(&self) -> bool {
        match &self.generations[..] {
            [] => true,
            // Drift does not interrupt the filling, which might otherwise never end.
            [Generation { lists, end: None }] if lists.has_drifted() => {
                self.position >= self.retrain_after_drift_at
            }
            [_] => self.position >= self.retrain_at,
            _ => false,
        }
    }

    /// Whether [`VectorCache::fill`] moves vectors, and so needs no further memory.
    pub fn is_migrating(&self) -> bool {
        self.generations.len() > 1
    }

    pub fn clear(&mut self) {
        self.generations.clear();
    }

    /// Advances to the position of a view. `changed` has the keys of all changes in between, or is `None`.
    pub fn catch_up(
        &mut self,
        view: &dyn View,
        position: Position,
        changed: Option<Vec<Vec<u8>>>,
    ) -> Result<(), PartitionError> {
        self.position = position;
        if changed.is_none() {
            self.clear();
        }
        for key in changed.into_iter().flatten() {
            let Some(index) =
                self.generations.iter().position(|generation| generation.covers(&key))
            else {
                continue;
            };
            match entries::get(view, self.table, &key)? {
                Some(entry) => self.insert(index, &key, &entry)?,
                None => self.generations[index].lists.remove(&key),
            }
        }
        Ok(())
    }

    fn insert(
        &mut self,
        generation: usize,
        key: &[u8],
        entry: &Entry,
    ) -> Result<(), PartitionError> {
        let attributes = match &self.inline_filters[..] {
            [] => Vec::new(),
            names => filter::encode(&entry.item()?, names),
        };
        self.generations[generation].lists.insert(key, entry.vector(self.dimensions)?, &attributes);
        Ok(())
    }

    pub fn begin_sample(&self, entries: u64, bytes_max: usize) -> Sample {
        let entries = usize::try_from(entries).unwrap_or(usize::MAX);
        let size = Training::sample_size(entries, self.dimensions, bytes_max);
        let unread = self.range.clone();
        let begun_at = self.position;
        Sample { vectors: Vec::new(), size, entries, scanned: 0, unread, begun_at }
    }

    /// Scans about `bytes_max` for a sample. Returns its training at the end of the partition.
    pub fn continue_sample(
        &self,
        view: &dyn View,
        sample: &mut Sample,
        bytes_max: usize,
    ) -> Result<Option<Training>, PartitionError> {
        let Sample { vectors, size, entries, scanned, unread, .. } = sample;
        let next = entries::scan(view, self.table, unread, bytes_max, &mut |_, entry| {
            if vectors.len() < *size && vectors.len() * *entries <= *scanned * *size {
                vectors.push(entry.vector(self.dimensions)?);
            }
            *scanned += 1;
            Ok(())
        })?;
        let Some(next) = next else {
            return Ok(Some(Training::new(
                self.distance,
                self.dimensions,
                std::mem::take(vectors),
            )));
        };
        unread.start = next;
        Ok(None)
    }

    /// Starts new lists with the training of a sample.
    pub fn install(&mut self, training: Training, sample: &Sample) {
        let lists = InvertedLists::new(training, sample.entries);
        self.generations.truncate(1);
        self.generations.insert(0, Generation { lists, end: Some(self.range.start.clone()) });
        let changes = (sample.entries as u64).max(RETRAINING_CHANGES_MIN);
        self.retrain_at = Position(self.position.0 + changes);
        // The sample may have missed the changes that were made during the training.
        self.retrain_after_drift_at = Position(sample.begun_at.0 + changes / DRIFT_SPEEDUP);
    }

    /// Adds about `bytes_max` of entries to the current lists. The cache must have caught up with the view.
    pub fn fill(&mut self, view: &dyn View, bytes_max: usize) -> Result<(), PartitionError> {
        let Some(range) =
            self.generations.first().and_then(|generation| self.range_after(generation))
        else {
            return Ok(());
        };
        let end = entries::scan(view, self.table, &range, bytes_max, &mut |key, entry| {
            self.generations[1..].iter_mut().for_each(|previous| previous.lists.remove(key));
            self.insert(0, key, &entry)
        })?;
        let previous = self.generations.get(1);
        if previous.is_some_and(|previous| end.as_ref().is_none_or(|end| !previous.covers(end))) {
            self.generations.pop();
        }
        self.generations[0].end = end;
        Ok(())
    }

    /// Evicts the greatest keys until the cache fits.
    pub fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes() > bytes_max
            && let Some(last) = self.generations.last_mut()
        {
            last.end = last.lists.last_key().map(<[u8]>::to_vec);
            match &last.end {
                Some(key) => last.lists.remove(key),
                None => drop(self.generations.pop()),
            }
        }
    }
}
