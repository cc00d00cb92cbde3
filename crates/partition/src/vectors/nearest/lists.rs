//! Inverted lists. Each vector is in a list of its nearest centroid, as its residual at one byte per dimension.
//!
//! A centroid has two lists. The second holds its outliers, so that a search can visit them without the other vectors.
//!
//! # Invariants
//!
//! - A key has at most one row, whose location is in `slots`.
//! - [`Row::error`] is the distance between the residual and its code, from which a search derives a bound.
//!
//! Tested by `tests.rs`.

use super::centroids::{Training, nearest};
use super::kernels::{difference, norm, squared_distance};
use super::query::normalize;
use meridian_model::DistanceFunction;
use meridian_model::vector_index::pack;
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh64::xxh64;

/// The share of a row in the nodes of `slots`, its reference counts, and the allocator's rounding.
const LABEL_OVERHEAD_BYTES: usize = 88;
/// A list is overfull with this many times its predicted rows. Growth alone only doubles them between two trainings.
const OVERFULL_RATIO: usize = 3;
/// A list of at most this many rows is cheap to search, however imprecise its codes are.
const OVERFULL_ROWS_MIN: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    pub list: u32,
    pub row: u32,
}

#[derive(Clone, Copy)]
pub(super) struct Row {
    /// The residual is approximately its code times this.
    pub scale: f32,
    /// The length of the residual.
    pub norm: f32,
    pub error: f32,
    /// A hash of the vector, by which a search recognizes copies.
    pub fingerprint: u32,
    /// See [`normalize`].
    pub is_zero: bool,
}

pub(super) struct Label {
    pub key: Arc<[u8]>,
    pub attributes: Box<[u8]>,
}

impl Label {
    fn bytes(&self) -> usize {
        self.key.len() + self.attributes.len() + LABEL_OVERHEAD_BYTES
    }
}

#[derive(Default)]
pub(super) struct List {
    pub codes: Vec<i8>,
    pub rows: Vec<Row>,
    pub labels: Vec<Label>,
    /// At least the length of every residual.
    pub radius: f32,
    rows_max: usize,
}

impl List {
    /// Keeps the unused capacity between one row and about an eighth. Doubling would waste half of the cache.
    fn fit(&mut self, dimensions: usize) {
        fn set_spare<T>(vec: &mut Vec<T>, spare: usize) {
            vec.reserve_exact(spare);
            vec.shrink_to(vec.len() + spare);
        }
        let spare = self.rows.len() / 16 + 1;
        if !(1..=2 * spare).contains(&(self.rows.capacity() - self.rows.len())) {
            set_spare(&mut self.codes, spare * dimensions);
            set_spare(&mut self.rows, spare);
            set_spare(&mut self.labels, spare);
        }
    }

    fn bytes(&self) -> usize {
        self.codes.capacity() + self.rows.capacity() * (size_of::<Row>() + size_of::<Label>())
    }
}

pub struct InvertedLists {
    pub(super) distance: DistanceFunction,
    pub(super) dimensions: usize,
    pub(super) centroids: Vec<f32>,
    /// Two for each centroid.
    pub(super) lists: Vec<List>,
    pub(super) slots: BTreeMap<Arc<[u8]>, Slot>,
    /// A longer residual is an outlier.
    pub(super) usual_residual_max: f32,
    has_drifted: bool,
    bytes: usize,
}

impl InvertedLists {
    /// Creates empty lists for a partition with this many vectors.
    pub fn new(training: Training, vectors: usize) -> Self {
        let list = |predicted: usize| List {
            rows_max: predicted.saturating_mul(OVERFULL_RATIO).max(OVERFULL_ROWS_MIN),
            ..List::default()
        };
        let predicted = training.predicted_rows(vectors);
        let lists: Vec<List> =
            (0..2 * predicted.len()).map(|list_index| list(predicted[list_index / 2])).collect();
        let usual_residual_max = training.usual_residual_max();
        let Training { distance, dimensions, centroids, .. } = training;
        InvertedLists {
            distance,
            dimensions,
            bytes: size_of_val(&centroids[..]) + size_of_val(&lists[..]),
            centroids,
            lists,
            slots: BTreeMap::new(),
            usual_residual_max,
            has_drifted: false,
        }
    }

    /// Whether a list has become overfull, which shows that the centroids do not represent its vectors.
    pub fn has_drifted(&self) -> bool {
        self.has_drifted
    }

    /// The memory in use.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn vectors(&self) -> usize {
        self.slots.len()
    }

    pub fn last_key(&self) -> Option<&[u8]> {
        self.slots.last_key_value().map(|(key, _)| &**key)
    }

    pub(super) fn centroid(&self, list: usize) -> &[f32] {
        &self.centroids[list / 2 * self.dimensions..][..self.dimensions]
    }

    pub(super) fn has_outliers(&self, list: usize) -> bool {
        self.lists[list].radius > self.usual_residual_max
    }

    /// The cosine of two independent vectors that lies `deviations` standard deviations above zero.
    pub(super) fn likely_cosine(&self, deviations: f64) -> f64 {
        (deviations / (self.dimensions as f64).sqrt()).min(1.0)
    }

    /// Adds or replaces the vector of a key. A search passes `attributes` to its filter.
    pub fn insert(&mut self, key: &[u8], mut vector: Vec<f32>, attributes: &[u8]) {
        assert_eq!(vector.len(), self.dimensions);
        self.remove(key);
        let is_zero = normalize(self.distance, &mut vector);
        let first = 2 * nearest(&self.centroids, &vector);
        let fingerprint = xxh64(&pack(&vector), 0) as u32;
        let (code, row) =
            quantize(&difference(&vector, self.centroid(first)), fingerprint, is_zero);
        let list_index = first + usize::from(row.norm > self.usual_residual_max);
        let label = Label { key: key.into(), attributes: attributes.into() };
        let list = &mut self.lists[list_index];
        let slot = Slot { list: list_index as u32, row: list.rows.len() as u32 };
        self.slots.insert(Arc::clone(&label.key), slot);
        self.bytes -= list.bytes();
        list.fit(self.dimensions);
        self.bytes += list.bytes() + label.bytes();
        list.radius = list.radius.max(row.norm);
        list.codes.extend(code);
        list.rows.push(row);
        list.labels.push(label);
        self.has_drifted |= list.rows.len() > list.rows_max;
    }

    pub fn remove(&mut self, key: &[u8]) {
        let Some(slot) = self.slots.remove(key) else { return };
        let list = &mut self.lists[slot.list as usize];
        let row = slot.row as usize;
        self.bytes -= list.bytes() + list.labels.swap_remove(row).bytes();
        list.rows.swap_remove(row);
        let last = list.rows.len() * self.dimensions;
        list.codes.copy_within(last.., row * self.dimensions);
        list.codes.truncate(last);
        list.fit(self.dimensions);
        self.bytes += list.bytes();
        if let Some(moved) = list.labels.get(row) {
            self.slots.insert(Arc::clone(&moved.key), slot);
        }
    }
}

fn quantize(residual: &[f32], fingerprint: u32, is_zero: bool) -> (Vec<i8>, Row) {
    let largest = residual.iter().fold(0.0, |max: f32, it| max.max(it.abs()));
    let scale = (largest / 127.0).max(f32::MIN_POSITIVE);
    let code: Vec<i8> =
        residual.iter().map(|it| (it / scale + 0.5f32.copysign(*it)) as i8).collect();
    let decoded: Vec<f32> = code.iter().map(|it| f32::from(*it) * scale).collect();
    let error = (squared_distance(residual, &decoded).sqrt() as f32).next_up();
    (code, Row { scale, norm: norm(residual) as f32, error, fingerprint, is_zero })
}
