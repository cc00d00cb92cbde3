//! Reads the Prometheus text that nodes and routers serve at `/metrics`.

use std::collections::BTreeMap;

/// One sample of a metrics page.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Series<'a> {
    labels: &'a str,
    pub value: f64,
}

impl<'a> Series<'a> {
    /// The value of a label. Meridian's labels contain neither commas nor escapes.
    pub fn label(&self, name: &str) -> Option<&'a str> {
        let mut values = self.labels.split(',').filter_map(|pair| pair.strip_prefix(name));
        values.find_map(|rest| rest.strip_prefix("=\"")?.strip_suffix('"'))
    }
}

/// The series of exactly this metric.
pub fn series<'a>(page: &'a str, metric: &'a str) -> impl Iterator<Item = Series<'a>> {
    page.lines().filter_map(move |line| {
        let (labels, value) = line.strip_prefix(metric)?.rsplit_once(' ')?;
        let labels = match labels {
            "" => labels,
            _ => labels.strip_prefix('{')?.strip_suffix('}')?,
        };
        Some(Series { labels, value: value.parse().ok()? })
    })
}

/// A histogram of seconds, summed over pages: the number of samples up to each bound, in microseconds.
#[derive(Debug, Default)]
pub struct Histogram(BTreeMap<u64, u64>);

impl Histogram {
    /// Adds the buckets on one page: those of one table, or all.
    pub fn add(&mut self, page: &str, metric: &str, table: Option<&str>) {
        let metric = format!("{metric}_bucket");
        for bucket in
            series(page, &metric).filter(|bucket| table.is_none() || bucket.label("table") == table)
        {
            let Some(bound) = bucket.label("le") else { continue };
            let micros = match bound.parse::<f64>() {
                Ok(bound) if bound.is_finite() => (bound * 1e6).round() as u64,
                Ok(_) | Err(_) => u64::MAX,
            };
            *self.0.entry(micros).or_default() += bucket.value as u64;
        }
    }

    /// The samples that were added since an earlier reading.
    pub fn since(mut self, earlier: &Histogram) -> Histogram {
        for (bound, count) in &mut self.0 {
            *count = count.saturating_sub(earlier.0.get(bound).copied().unwrap_or(0));
        }
        self
    }

    pub fn count(&self) -> u64 {
        self.0.get(&u64::MAX).copied().unwrap_or(0)
    }

    /// The upper bound of the bucket that contains a percentile, in seconds, or `None` if there are no samples.
    pub fn bound(&self, percent: f64) -> Option<f64> {
        let wanted = percent / 100.0 * Some(self.count()).filter(|all| *all > 0)? as f64;
        let (micros, _) = self.0.iter().find(|(_, count)| **count as f64 >= wanted)?;
        Some(if *micros == u64::MAX { f64::INFINITY } else { *micros as f64 / 1e6 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_histogram_gives_the_bound_of_a_percentile_over_all_nodes() {
        let page = "m_bucket{table=\"t\",le=\"1\"} 0\nm_bucket{table=\"t\",le=\"2.5\"} 98\n\
            m_bucket{table=\"t\",le=\"5\"} 100\nm_bucket{table=\"t\",le=\"+Inf\"} 100\n\
            m_bucket{table=\"other\",le=\"+Inf\"} 7\nm_count{table=\"t\"} 100\n";
        let [mut bucket, mut all] = [(); 2].map(|()| Histogram::default());
        assert_eq!(bucket.bound(99.0), None);
        bucket.add(page, "m", Some("t"));
        assert_eq!((bucket.bound(50.0), bucket.bound(99.0)), (Some(2.5), Some(5.0)));
        all.add(page, "m", None);
        assert_eq!((all.count(), all.bound(99.0)), (107, Some(f64::INFINITY)));
        assert_eq!(all.since(&bucket).count(), 7);
    }

    #[test]
    fn neither_a_longer_metric_nor_a_longer_label_matches() {
        let page = "# TYPE m gauge\nm 1\nm_total 2\nm{level=\"x\",le=\"+Inf\"} 3\n";
        let found: Vec<_> =
            series(page, "m").map(|bucket| (bucket.label("le"), bucket.value)).collect();
        assert_eq!(found, [(None, 1.0), (Some("+Inf"), 3.0)]);
    }
}
