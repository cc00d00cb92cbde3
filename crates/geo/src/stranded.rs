//! Counts the outcomes of the writes that were stranded in a lost region.

/// The number of stranded writes with each outcome. A write that every survivor already had is not stranded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StrandedSummary {
    /// Writes that are the newest of their items.
    pub merged: u64,
    /// Writes that lost against a newer concurrent write of another region.
    pub overwritten: u64,
}

impl StrandedSummary {
    pub fn total(&self) -> u64 {
        self.merged.saturating_add(self.overwritten)
    }

    /// Adds the counts of another partition.
    pub fn add(&mut self, other: StrandedSummary) {
        self.merged = self.merged.saturating_add(other.merged);
        self.overwritten = self.overwritten.saturating_add(other.overwritten);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_add_up() {
        let mut all = StrandedSummary { merged: 2, overwritten: 1 };
        all.add(StrandedSummary { merged: 1, overwritten: 0 });
        assert_eq!((all.merged, all.overwritten, all.total()), (3, 1, 4));
    }
}
