//! The merge rule between regions: which of two versions of an item wins, and whether the writes
//! were concurrent.
//!
//! A state of an item is `(version, base, image)`. Joining two states keeps the greater
//! `(version, image)` and a base (the causal context) that covers every version that either side had seen.
//!
//! # Invariants
//!
//! - Joining is commutative, associative and idempotent, whatever the versions, bases and images.
//! - Writes of one region to one item never conflict, because a region orders its writes to an
//!   item.
//!
//! Tested by the properties below and, over delivery orders, in `geo`.

use crate::hlc::{Version, VersionVector};

/// A state of an item, as an input of the merge rule.
#[derive(Debug, Clone, Copy)]
pub struct MergeInput<'a> {
    /// The version of the write that produced the state.
    pub version: Version,
    /// The causal context: the versions that the writer had seen.
    pub base: &'a VersionVector,
    /// The encoded item; `None` is a delete.
    pub image: Option<&'a [u8]>,
}

impl MergeInput<'_> {
    /// True when the writer of this state had seen the write at `version`. Writes of its own
    /// region up to its own version count as seen.
    pub fn had_seen(&self, version: Version) -> bool {
        let is_from_same_region =
            self.version.region == version.region && self.version.hlc >= version.hlc;
        is_from_same_region || self.base.covers(version)
    }
}

/// The effect of an incoming state on the stored one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MergeOutcome {
    /// The incoming state replaces the stored one.
    Apply,
    /// The stored state is newer and stays.
    Stale,
    /// Both are the same write.
    Same,
    /// Two writes have the same version but different images, which never happens in a correct cluster. The
    /// lexicographically greater image wins.
    Diverged {
        /// True when the incoming bytes win.
        apply: bool,
    },
}

impl MergeOutcome {
    /// True when the incoming image is to be stored.
    pub fn applies(self) -> bool {
        match self {
            MergeOutcome::Apply => true,
            MergeOutcome::Diverged { apply } => apply,
            MergeOutcome::Stale | MergeOutcome::Same => false,
        }
    }
}

/// The result of merging an incoming state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Merge {
    pub outcome: MergeOutcome,
    /// True when neither writer had seen the other's write.
    pub conflict: bool,
}

/// Decides between a stored state and an incoming one.
pub fn merge(stored: Option<MergeInput<'_>>, incoming: MergeInput<'_>) -> Merge {
    let Some(stored) = stored else {
        return Merge { outcome: MergeOutcome::Apply, conflict: false };
    };
    let outcome = match incoming.version.cmp(&stored.version) {
        std::cmp::Ordering::Greater => MergeOutcome::Apply,
        std::cmp::Ordering::Less => MergeOutcome::Stale,
        std::cmp::Ordering::Equal if incoming.image == stored.image => MergeOutcome::Same,
        std::cmp::Ordering::Equal => {
            MergeOutcome::Diverged { apply: incoming.image > stored.image }
        }
    };
    let conflict = !incoming.had_seen(stored.version) && !stored.had_seen(incoming.version);
    Merge { outcome, conflict }
}

/// The causal context of the winning state: every version that either side had seen, and the loser's version.
pub fn merged_causal_context(
    stored: Option<MergeInput<'_>>,
    incoming: MergeInput<'_>,
) -> VersionVector {
    let mut base = incoming.base.clone();
    let Some(stored) = stored else { return base };
    base.merge(stored.base);
    if incoming.version != stored.version {
        base.observe(incoming.version.min(stored.version));
    }
    base
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Hlc, RegionId};
    use proptest::prelude::*;

    type State = (Version, VersionVector, Option<Vec<u8>>);

    fn merge_input(state: &State) -> MergeInput<'_> {
        MergeInput { version: state.0, base: &state.1, image: state.2.as_deref() }
    }

    fn join(stored: &State, incoming: &State) -> State {
        let verdict = merge(Some(merge_input(stored)), merge_input(incoming));
        let base = merged_causal_context(Some(merge_input(stored)), merge_input(incoming));
        let winner = if verdict.outcome.applies() { incoming } else { stored };
        (winner.0, base, winner.2.clone())
    }

    fn version() -> impl Strategy<Value = Version> {
        (1u64..6, 1u16..4).prop_map(|(t, r)| Version { hlc: Hlc(t), region: RegionId::new(r) })
    }

    fn state() -> impl Strategy<Value = State> {
        let base = proptest::collection::vec(version(), 0..3);
        let image = proptest::option::of(proptest::collection::vec(0u8..3, 0..2));
        (version(), base, image).prop_map(|(v, b, i)| (v, b.into_iter().collect(), i))
    }

    proptest! {
        #[test]
        fn joining_is_commutative(a in state(), b in state()) {
            prop_assert_eq!(join(&a, &b), join(&b, &a));
        }

        #[test]
        fn joining_is_associative(a in state(), b in state(), c in state()) {
            prop_assert_eq!(join(&join(&a, &b), &c), join(&a, &join(&b, &c)));
        }

        #[test]
        fn joining_is_idempotent(a in state(), b in state()) {
            let joined = join(&a, &b);
            prop_assert_eq!(&join(&joined, &b), &joined);
            prop_assert_eq!(&join(&joined, &a), &joined);
            prop_assert_eq!(&join(&joined, &joined), &joined);
        }

        #[test]
        fn conflict_is_symmetric_and_never_within_a_region(a in state(), b in state()) {
            let there = merge(Some(merge_input(&a)), merge_input(&b)).conflict;
            prop_assert_eq!(there, merge(Some(merge_input(&b)), merge_input(&a)).conflict);
            prop_assert!(!(there && a.0.region == b.0.region));
        }

        #[test]
        fn a_settled_conflict_is_not_found_again(a in state(), b in state()) {
            let joined = join(&a, &b);
            prop_assert!(!merge(Some(merge_input(&joined)), merge_input(&a)).conflict);
            prop_assert!(!merge(Some(merge_input(&joined)), merge_input(&b)).conflict);
        }
    }
}
