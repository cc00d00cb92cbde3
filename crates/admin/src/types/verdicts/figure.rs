//! A figure, such as an RTO or an RPO, together with how well it is known.
//!
//! # Invariants
//!
//! - A figure has no default, so that missing evidence cannot turn into zero.
//! - Only a measurement or an upper bound meets a limit.
//!
//! Tested below.

use serde::{Deserialize, Serialize};

/// A duration or a count that is measured, bounded or unknown. The name of its field gives the unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Figure {
    Measured {
        value: u64,
    },
    /// The true value is not greater.
    AtMost {
        value: u64,
    },
    /// The true value is not smaller, as for an outage that has not ended.
    AtLeast {
        value: u64,
    },
    /// It exceeds every limit, as the RPO of a table whose only copy is lost.
    Unbounded {
        reason: String,
    },
    Unknown {
        reason: String,
    },
}

impl Figure {
    pub fn measured(value: u64) -> Self {
        Figure::Measured { value }
    }

    pub fn unknown(reason: impl Into<String>) -> Self {
        Figure::Unknown { reason: reason.into() }
    }

    /// The figure, unless it is unknown and was not expected to be measured.
    pub fn stated(&self, is_expected: bool) -> Option<Figure> {
        (is_expected || !matches!(self, Figure::Unknown { .. })).then(|| self.clone())
    }

    /// The greatest value that the figure can have, if that is known.
    pub fn upper_bound(&self) -> Option<u64> {
        match self {
            Figure::Measured { value } | Figure::AtMost { value } => Some(*value),
            Figure::AtLeast { .. } | Figure::Unbounded { .. } | Figure::Unknown { .. } => None,
        }
    }

    /// The smallest value that the figure can have.
    pub fn lower_bound(&self) -> u64 {
        match self {
            Figure::Measured { value } | Figure::AtLeast { value } => *value,
            Figure::AtMost { .. } | Figure::Unknown { .. } => 0,
            Figure::Unbounded { .. } => u64::MAX,
        }
    }

    /// Whether the figure is within `limit`, or `None` if the evidence does not decide that.
    pub fn meets(&self, limit: u64) -> Option<bool> {
        if matches!(self, Figure::Unbounded { .. }) || self.lower_bound() > limit {
            return Some(false);
        }
        self.upper_bound().is_some_and(|value| value <= limit).then_some(true)
    }

    /// What is known about the greater of two figures.
    ///
    /// The result keeps one bound only. To judge several figures against a limit, call [`Figure::meets`] on each.
    #[must_use]
    pub fn max(self, other: Figure) -> Figure {
        let lower = self.lower_bound().max(other.lower_bound());
        if let Some((own, others)) = self.upper_bound().zip(other.upper_bound()) {
            let value = own.max(others);
            let is_bound = |figure: &Figure| matches!(figure, Figure::AtMost { .. });
            let is_exact = value == lower && !(is_bound(&self) && is_bound(&other));
            return if is_exact { Figure::Measured { value } } else { Figure::AtMost { value } };
        }
        match (self, other) {
            (unbounded @ Figure::Unbounded { .. }, _)
            | (_, unbounded @ Figure::Unbounded { .. }) => unbounded,
            (unknown @ Figure::Unknown { .. }, _) | (_, unknown @ Figure::Unknown { .. })
                if lower == 0 =>
            {
                unknown
            }
            _ => Figure::AtLeast { value: lower },
        }
    }

    /// The figure in words, with `format` applied to its value.
    pub fn describe(&self, format: impl Fn(u64) -> String) -> String {
        match self {
            Figure::Measured { value } => format(*value),
            Figure::AtMost { value } => format!("at most {}", format(*value)),
            Figure::AtLeast { value } => format!("at least {}", format(*value)),
            Figure::Unbounded { reason } => format!("unbounded ({reason})"),
            Figure::Unknown { reason } => format!("unknown ({reason})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every kind of figure that is true of `value`.
    fn descriptions_of(value: u64) -> Vec<Figure> {
        let mut figures = vec![Figure::measured(value), Figure::unknown("no evidence")];
        figures.extend((value..value + 3).map(|value| Figure::AtMost { value }));
        figures.extend((0..=value).map(|value| Figure::AtLeast { value }));
        figures
    }

    #[test]
    fn only_a_measurement_or_an_upper_bound_meets_a_limit() {
        assert_eq!(Figure::measured(5).meets(5), Some(true));
        assert_eq!(Figure::measured(6).meets(5), Some(false));
        assert_eq!(Figure::AtMost { value: 5 }.meets(5), Some(true));
        assert_eq!(Figure::AtMost { value: 6 }.meets(5), None);
        assert_eq!(Figure::AtLeast { value: 5 }.meets(5), None);
        assert_eq!(Figure::AtLeast { value: 6 }.meets(5), Some(false));
        assert_eq!(Figure::unknown("no evidence").meets(u64::MAX), None);
        assert_eq!(Figure::Unbounded { reason: "only copy".into() }.meets(u64::MAX), Some(false));
    }

    #[test]
    fn the_maximum_of_true_figures_is_true() {
        for first in 0..4 {
            for second in 0..4 {
                let truths = descriptions_of(first.max(second));
                for left in descriptions_of(first) {
                    for right in descriptions_of(second) {
                        let max = left.clone().max(right.clone());
                        assert!(truths.contains(&max), "{left:?} and {right:?} gave {max:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn an_unknown_figure_does_not_hide_a_measured_one() {
        let max = Figure::measured(7).max(Figure::unknown("no evidence"));
        assert_eq!(max, Figure::AtLeast { value: 7 });
        assert_eq!(Figure::measured(7).max(Figure::AtMost { value: 3 }), Figure::measured(7));
    }
}
