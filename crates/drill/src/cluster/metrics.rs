//! Reads the Prometheus text that nodes and routers serve at `/metrics`.

/// One line of the page.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_longer_metric_nor_a_longer_label_matches() {
        let page = "# TYPE m gauge\nm 1\nm_total 2\nm{level=\"x\",le=\"+Inf\"} 3\n";
        let found: Vec<_> = series(page, "m").map(|one| (one.label("le"), one.value)).collect();
        assert_eq!(found, [(None, 1.0), (Some("+Inf"), 3.0)]);
    }
}
