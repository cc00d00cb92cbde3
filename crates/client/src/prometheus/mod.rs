//! A recorder for the `metrics` facade, which renders Prometheus's text format.
//!
//! # Invariants
//!
//! - Recording through a handle takes no lock, and a histogram keeps no samples.
//! - A series that the filter rejects is never rendered.
//! - It is freed once no handle refers to it, so a cached handle still works if its subject returns.
//! - The filter is called without any lock of the registry.
//!
//! Tested below, and by `tests/operations/cluster/test_metrics.py`.

mod buckets;

use buckets::{Buckets, DEFAULT_BOUNDS_S};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

/// Returns whether the subject of a series, such as a table, still exists.
pub type Filter = Arc<dyn Fn(&Key) -> bool + Send + Sync>;

pub struct Registry {
    bounds_s: &'static [f64],
    counters: SeriesMap<AtomicU64>,
    gauges: SeriesMap<AtomicU64>,
    histograms: SeriesMap<Buckets>,
    filter: RwLock<Option<Filter>>,
}

impl Default for Registry {
    fn default() -> Registry {
        Registry::with_bounds(&DEFAULT_BOUNDS_S)
    }
}

impl Registry {
    /// `bounds_s` are the inclusive upper bounds of every histogram's buckets, in ascending order.
    pub fn with_bounds(bounds_s: &'static [f64]) -> Registry {
        Registry {
            bounds_s,
            counters: SeriesMap::new(),
            gauges: SeriesMap::new(),
            histograms: SeriesMap::new(),
            filter: RwLock::default(),
        }
    }

    pub fn set_filter(&self, filter: Filter) {
        *self.filter.write().unwrap_or_else(PoisonError::into_inner) = Some(filter);
    }

    fn filter(&self) -> Filter {
        let filter = self.filter.read().unwrap_or_else(PoisonError::into_inner).clone();
        filter.unwrap_or_else(|| Arc::new(|_| true))
    }

    /// Frees the series that the filter rejects.
    pub fn expire(&self) {
        let filter = self.filter();
        self.counters.retain(&filter);
        self.gauges.retain(&filter);
        self.histograms.retain(&filter);
    }

    /// Prometheus's text format.
    pub fn render(&self) -> String {
        let filter = self.filter();
        let counters = self.counters.render(&filter, "counter", |key, count| {
            sample(key, "", None, count.load(Ordering::Relaxed))
        });
        let gauges = self.gauges.render(&filter, "gauge", |key, bits| {
            sample(key, "", None, f64::from_bits(bits.load(Ordering::Relaxed)))
        });
        counters + &gauges + &self.histograms.render(&filter, "histogram", histogram_samples)
    }
}

impl Recorder for Registry {
    // The descriptions are in `docs/reference/metrics.md`.
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.counters.get_or_create(key, AtomicU64::default))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.gauges.get_or_create(key, AtomicU64::default))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.histograms.get_or_create(key, || Buckets::new(self.bounds_s)))
    }
}

/// All series of one kind.
struct SeriesMap<T>(RwLock<HashMap<Arc<Key>, Arc<T>>>);

impl<T> SeriesMap<T> {
    fn new() -> Self {
        SeriesMap(RwLock::default())
    }

    fn get_or_create(&self, key: &Key, create: impl FnOnce() -> T) -> Arc<T> {
        let known = self.0.read().unwrap_or_else(PoisonError::into_inner).get(key).cloned();
        known.unwrap_or_else(|| {
            let mut all = self.0.write().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(all.entry(Arc::new(key.clone())).or_insert_with(|| Arc::new(create())))
        })
    }

    /// Returns the series that the filter accepts, and frees those of the others that have no handle.
    #[expect(
        clippy::mutable_key_type,
        reason = "a key caches its flattened labels, which changes neither its hash nor its equality"
    )]
    fn retain(&self, filter: &Filter) -> Vec<(Arc<Key>, Arc<T>)> {
        let all = self.0.read().unwrap_or_else(PoisonError::into_inner).clone();
        let (current, expired): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|(key, _)| filter(key));
        for (key, value) in expired {
            drop(value);
            let mut all = self.0.write().unwrap_or_else(PoisonError::into_inner);
            if all.get(&key).is_some_and(|value| Arc::strong_count(value) == 1) {
                all.remove(&key);
            }
        }
        current
    }

    fn render(&self, filter: &Filter, kind: &str, samples: fn(&Key, &T) -> String) -> String {
        let mut series = self.retain(filter);
        let mut page = String::new();
        series.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        for family in series.chunk_by(|(one, _), (other, _)| one.name() == other.name()) {
            page += &format!("# TYPE {} {kind}\n", family[0].0.name());
            page.extend(family.iter().map(|(key, value)| samples(key, value)));
            page.push('\n');
        }
        page
    }
}

fn histogram_samples(key: &Key, buckets: &Buckets) -> String {
    let mut lines = String::new();
    let mut total = 0;
    for (bound, count) in buckets.counts() {
        total += count;
        lines += &sample(key, "_bucket", Some(("le", &bound)), total);
    }
    lines + &sample(key, "_sum", None, buckets.sum()) + &sample(key, "_count", None, total)
}

fn sample(
    key: &Key,
    suffix: &str,
    extra_label: Option<(&str, &str)>,
    value: impl std::fmt::Display,
) -> String {
    let escape = |text: &str| text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let labels = key.labels().map(|label| (label.key(), label.value())).chain(extra_label);
    let labels = Vec::from_iter(labels.map(|(name, text)| format!("{name}=\"{}\"", escape(text))));
    match labels.is_empty() {
        true => format!("{}{suffix} {value}\n", key.name()),
        false => format!("{}{suffix}{{{}}} {value}\n", key.name(), labels.join(",")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use metrics::{counter, gauge, histogram, with_local_recorder};

    fn record(table: &'static str) {
        counter!("requests_total", "table" => table, "access" => "read").increment(2);
        gauge!("lag_ms", "table" => table).set(1.5);
        gauge!("unknown").set(f64::NAN);
        for seconds in [0.0, 0.25, 0.5, 64.0] {
            histogram!("wait_seconds", "table" => table).record(seconds);
        }
    }

    #[test]
    fn the_page_is_in_the_text_format() {
        let registry = Registry::with_bounds(&[0.25, 1.0]);
        for _ in 0..2 {
            with_local_recorder(&registry, || record("a"));
        }
        let expected = r#"# TYPE requests_total counter
requests_total{table="a",access="read"} 4

# TYPE lag_ms gauge
lag_ms{table="a"} 1.5

# TYPE unknown gauge
unknown NaN

# TYPE wait_seconds histogram
wait_seconds_bucket{table="a",le="0.25"} 4
wait_seconds_bucket{table="a",le="1"} 6
wait_seconds_bucket{table="a",le="+Inf"} 8
wait_seconds_sum{table="a"} 129.5
wait_seconds_count{table="a"} 8

"#;
        assert_eq!(registry.render(), expected);
    }

    #[test]
    fn label_values_are_escaped_and_a_family_has_one_type_line() {
        let registry = Registry::default();
        for table in ["a", "\"b\"\n\\c"] {
            with_local_recorder(&registry, || record(table));
        }
        let page = registry.render();
        assert!(page.lines().any(|line| line == r#"lag_ms{table="\"b\"\n\\c"} 1.5"#), "{page}");
        assert_eq!(page.matches("# TYPE lag_ms gauge").count(), 1);
        assert!(page.contains(r#"wait_seconds_bucket{table="a",le="0.0001"} 1"#), "{page}");
    }

    #[test]
    fn concurrent_samples_are_all_counted() {
        let registry = Registry::with_bounds(&[1.0]);
        let wait = || (0..1000).for_each(|_| histogram!("wait_seconds").record(0.5));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| with_local_recorder(&registry, wait));
            }
        });
        assert!(registry.render().ends_with("wait_seconds_sum 2000\nwait_seconds_count 4000\n\n"));
    }

    #[test]
    fn a_series_ends_with_its_subject_and_only_a_handle_keeps_its_value() {
        let registry = Registry::default();
        let _installed = metrics::set_default_local_recorder(&registry);
        record("kept");
        let before = registry.render();
        record("deleted");
        let handle = counter!("held_total", "table" => "deleted");
        registry.set_filter(Arc::new(|key| key.labels().all(|label| label.value() != "deleted")));
        assert_eq!(registry.render(), before);

        record("deleted");
        registry.expire();
        handle.increment(1);
        registry.set_filter(Arc::new(|_| true));
        let held = "# TYPE held_total counter\nheld_total{table=\"deleted\"} 1\n\n";
        assert_eq!(registry.render(), format!("{held}{before}"));
    }
}
