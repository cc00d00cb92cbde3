//! The settings of the background comparison of replicas.

use super::field::{Field, Validator};

const INTERVAL_S_DEFAULT: u64 = 7 * 24 * 3600;
/// Below the default of `busy_disk_bytes_per_s`, so that comparisons alone do not make a disk count as busy.
const BYTES_PER_S_MAX_DEFAULT: u64 = 4 << 20;

const INTERVAL: &str = "compare_interval_s";
const RATE: &str = "compare_bytes_per_s_max";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ComparisonConfig {
    /// The interval between comparisons of a partition. With 0, a partition is compared only on request.
    pub interval_s: u64,
    pub bytes_per_s_max: u64,
}

impl Default for ComparisonConfig {
    fn default() -> Self {
        ComparisonConfig {
            interval_s: INTERVAL_S_DEFAULT,
            bytes_per_s_max: BYTES_PER_S_MAX_DEFAULT,
        }
    }
}

impl ComparisonConfig {
    pub(super) fn read(
        validator: &mut Validator,
        interval_s: Field<u64>,
        bytes_per_s_max: Field<u64>,
    ) -> Self {
        let interval_s = validator.or_default(INTERVAL, interval_s, INTERVAL_S_DEFAULT);
        let bytes_per_s_max = validator.or_default(RATE, bytes_per_s_max, BYTES_PER_S_MAX_DEFAULT);
        validator.check_range(INTERVAL, interval_s, 0..=31_536_000);
        validator.check_range(RATE, bytes_per_s_max, 1 << 20..=1 << 30);
        ComparisonConfig { interval_s, bytes_per_s_max }
    }

    /// Omits the defaults.
    pub(super) fn to_lines(self) -> impl Iterator<Item = String> {
        let all = [
            (INTERVAL, self.interval_s, INTERVAL_S_DEFAULT),
            (RATE, self.bytes_per_s_max, BYTES_PER_S_MAX_DEFAULT),
        ];
        let changed = all.into_iter().filter(|(_, value, default)| value != default);
        changed.map(|(name, value, _)| format!("{name} = {value}"))
    }
}
