//! The compaction policy, which chooses the runs to compact next.
//!
//! Compaction is size-tiered. Several runs of similar size are compacted together, which limits
//! write amplification to one rewrite each time the tree grows by that factor. All runs are
//! compacted with the oldest one when together they are as large as it, which bounds space
//! amplification at about 2x.
//!
//! # Invariants
//!
//! - The runs of a compaction are adjacent and belong to no other compaction.
//! - Once writes stop, compaction eventually stops too.
//!
//! Tested below.

/// This many runs of similar size are compacted together.
pub const RUNS_PER_COMPACTION: usize = 6;
/// A run with at least a third obsolete data is rewritten if that data is this many times the size
/// of a small run.
const WASTE_MIN: u64 = 4;

/// The properties of a run that the policy uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunStats {
    pub number: u64,
    /// The size of the live data.
    pub bytes: u64,
    /// The size of the obsolete data in the run's files.
    pub obsolete_bytes: u64,
    /// True while the run is being compacted.
    pub is_busy: bool,
    /// Whether any of the run's files must still be encrypted, or encrypted with another key.
    pub needs_encryption: bool,
}

/// The size class of a run: 0 below `small`, and one more for each factor of [`RUNS_PER_COMPACTION`].
fn class(bytes: u64, small: u64) -> u32 {
    (bytes / small.max(1)).checked_ilog(RUNS_PER_COMPACTION as u64).map_or(0, |power| power + 1)
}

/// The oldest and the newest run of the next compaction; `None` if there is nothing to compact.
/// `runs` is ordered newest first. Runs below `small` bytes count as equal in size.
pub fn next(runs: &[RunStats], small: u64) -> Option<(u64, u64)> {
    let ends = |runs: &[RunStats]| Some((runs.last()?.number, runs.first()?.number));
    let idle = || runs.split(|run| run.is_busy).filter(|adjacent| !adjacent.is_empty());
    let classes = runs.iter().map(|run| class(run.bytes, small)).max()?;
    for size_class in 0..=classes {
        for adjacent in idle() {
            let is_enough = |runs: &&[RunStats]| {
                runs.iter().filter(|run| class(run.bytes, small) == size_class).count()
                    >= RUNS_PER_COMPACTION
            };
            // Smaller runs that lie between them join the compaction.
            let mut none_larger = adjacent.split(|run| class(run.bytes, small) > size_class);
            if let Some(similar) = none_larger.find(is_enough) {
                return ends(similar);
            }
        }
    }
    if let [newer @ .., oldest] = runs
        && !oldest.is_busy
    {
        // Runs that are being compacted will have the same total size afterwards.
        let (idle, bytes) = match newer.iter().rposition(|run| run.is_busy) {
            Some(busy) => (&runs[busy + 1..], newer[busy + 1..].iter().map(|run| run.bytes).sum()),
            None => (runs, newer.iter().map(|run| run.bytes).sum::<u64>()),
        };
        if idle.len() > 1 && bytes >= oldest.bytes {
            return ends(idle);
        }
    }
    let is_wasteful = |run: &&RunStats| {
        !run.is_busy
            && run.obsolete_bytes >= WASTE_MIN * small
            && run.obsolete_bytes > run.bytes / 2
    };
    // Runs are encrypted one at a time and only when compaction is idle, because the oldest run takes a long time.
    let is_idle = runs.iter().all(|run| !run.is_busy);
    let plain = || runs.iter().find(|run| is_idle && run.needs_encryption);
    runs.iter().find(is_wasteful).or_else(plain).map(|run| (run.number, run.number))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1024 * 1024;

    fn next4(runs: &[RunStats]) -> Option<(u64, u64)> {
        next(runs, 4 * MB)
    }

    fn runs(sizes: &[u64]) -> Vec<RunStats> {
        let known = |(at, mb): (usize, &u64)| RunStats {
            number: (sizes.len() - at) as u64,
            bytes: mb * MB,
            obsolete_bytes: 0,
            is_busy: false,
            needs_encryption: false,
        };
        sizes.iter().enumerate().map(known).collect()
    }

    #[test]
    fn runs_of_one_size_are_compacted_and_all_with_the_oldest_one() {
        assert_eq!(next4(&runs(&[])), None);
        assert_eq!(next4(&runs(&[16])), None);
        assert_eq!(next4(&runs(&[16, 16])), Some((1, 2)), "as large as the oldest");
        assert_eq!(next4(&runs(&[16, 16, 16, 100])), None);
        assert_eq!(next4(&runs(&[16, 16, 16, 16, 16, 16, 4000])), Some((2, 7)));
        assert_eq!(next4(&runs(&[16, 16, 16, 16, 16, 16, 100, 600, 4000])), Some((4, 9)));
        assert_eq!(
            next4(&runs(&[1, 900, 1, 1, 1, 1, 1, 1, 4000])),
            Some((2, 7)),
            "wherever they are"
        );
    }

    #[test]
    fn runs_under_compaction_are_not_chosen_again() {
        let mut busy = runs(&[16, 16, 16, 16, 16, 16, 90, 90]);
        busy[2].is_busy = true;
        assert_eq!(next4(&busy), Some((1, 5)), "those behind it are as large as the oldest");
        busy[7].is_busy = true;
        assert_eq!(next4(&busy), None);
    }

    #[test]
    fn a_run_with_little_live_data_is_rewritten() {
        let mut wasteful = runs(&[10, 4000]);
        wasteful[1].obsolete_bytes = 1000 * MB;
        assert_eq!(next4(&wasteful), None);
        wasteful[1].obsolete_bytes = 2001 * MB;
        assert_eq!(next4(&wasteful), Some((1, 1)));
    }

    #[test]
    fn an_unencrypted_run_is_rewritten_when_compaction_is_idle() {
        let mut plain = runs(&[16, 16, 100, 4000]);
        plain[3].needs_encryption = true;
        assert_eq!(next4(&plain), Some((1, 1)));
        plain[0].is_busy = true;
        assert_eq!(next4(&plain), None);
        let mut many = runs(&[16, 16, 16, 16, 16, 16, 4000]);
        many[0].needs_encryption = true;
        assert_eq!(next4(&many), Some((2, 7)));
    }

    /// Writes go on for long: each byte is written some times, and few runs are read.
    #[test]
    fn compaction_has_low_write_amplification_and_ends() {
        let mut sizes = Vec::new();
        let mut written = 0;
        let mut size_class = 0;
        for _ in 0..2000 {
            sizes.insert(0, 16);
            while let Some((oldest, newest)) = next4(&runs(&sizes)) {
                let of = |number: u64| sizes.len() - usize::try_from(number).unwrap();
                let first = of(newest);
                let last = of(oldest);
                let merged = sizes.drain(first..=last).sum::<u64>();
                written += merged;
                sizes.insert(first, merged);
            }
            size_class = size_class.max(sizes.len());
        }
        let each = written as f64 / (2000.0 * 16.0);
        assert!(each < 5.0 && size_class < 20, "{each} times, {size_class} runs");
    }
}
