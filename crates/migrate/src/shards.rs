//! Which shards of a stream have been replayed, and which may be replayed next.
//!
//! # Invariants
//!
//! - A shard is ready only after its parent has ended. A listing that omits a shard changes nothing about it.
//! - A shard that has ended is remembered for longer than the stream lists it.
//!
//! Tested below.

use crate::streams::{Gap, ListedShard};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const HOUR_MS: u64 = 60 * 60 * 1000;
/// A stream keeps records for 24 hours. This limit on reading from the oldest record leaves a margin of one hour.
const RETENTION_MS: u64 = 23 * HOUR_MS;
/// Meridian never trims a record that is younger than ten minutes.
const EARLY_TRIM_MS: u64 = 9 * 60 * 1000;
const REMEMBERED_MS: u64 = 48 * HOUR_MS;
/// How long a shard may name a parent that no listing has contained.
const UNKNOWN_PARENT_MS_MAX: u64 = 2 * 60 * 1000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Position {
    /// No record has been read, and none that is needed is older than this time.
    Start {
        since_ms: u64,
    },
    After {
        sequence_number: String,
    },
    Ended {
        at_ms: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    pub parent: Option<String>,
    pub position: Position,
    /// When a listing first contained it.
    pub found_ms: u64,
}

impl Shard {
    pub fn has_ended(&self) -> bool {
        matches!(self.position, Position::Ended { .. })
    }

    /// True if a record that has not been read is old enough for an early trim, which would cause no error.
    pub fn may_be_trimmed_early(&self, now_ms: u64) -> bool {
        matches!(self.position, Position::Start { since_ms } if now_ms.saturating_sub(since_ms) > EARLY_TRIM_MS)
    }

    /// The sequence number after which reading continues; none for the oldest record.
    pub fn checkpoint(&self, id: &str, now_ms: u64) -> Result<Option<String>, Gap> {
        match &self.position {
            Position::After { sequence_number } => Ok(Some(sequence_number.clone())),
            // The service would silently start at the oldest record that it still has.
            Position::Start { since_ms } if now_ms.saturating_sub(*since_ms) > RETENTION_MS => {
                Err(Gap(format!("shard {id} has not been read for more than 23 hours")))
            }
            Position::Start { .. } | Position::Ended { .. } => Ok(None),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shards {
    pub by_id: BTreeMap<String, Shard>,
    /// When the last listing began.
    listed_ms: u64,
}

impl Shards {
    /// The state of the shards before the copy begins. A shard that has ended by then, with all its ancestors, is
    /// covered by the copy.
    pub fn before_copy(listed: &[ListedShard], now_ms: u64) -> Shards {
        let mut shards = Shards { by_id: BTreeMap::new(), listed_ms: now_ms };
        shards.add(listed, now_ms);
        let ended =
            Shard { parent: None, position: Position::Ended { at_ms: now_ms }, found_ms: now_ms };
        for parent in listed.iter().filter_map(|shard| shard.parent.clone()) {
            shards.by_id.entry(parent).or_insert_with(|| ended.clone());
        }
        let closed: BTreeSet<&String> =
            listed.iter().filter(|shard| shard.is_closed).map(|shard| &shard.id).collect();
        loop {
            let next = Vec::from_iter(shards.ready().filter(|id| closed.contains(id)).cloned());
            if next.is_empty() {
                return shards;
            }
            next.iter().for_each(|id| shards.advance(id, ended.position.clone()));
        }
    }

    /// Adds the new shards of a listing that began at `began_ms`, and forgets old ones.
    pub fn add(&mut self, listed: &[ListedShard], began_ms: u64) {
        for shard in listed {
            let position = Position::Start { since_ms: self.listed_ms };
            let new = Shard { parent: shard.parent.clone(), position, found_ms: began_ms };
            self.by_id.entry(shard.id.clone()).or_insert(new);
        }
        self.listed_ms = began_ms;
        let mut needed: BTreeSet<String> = listed.iter().map(|shard| shard.id.clone()).collect();
        needed.extend(self.unfinished().filter_map(|(_, shard)| shard.parent.clone()));
        self.by_id.retain(|id, shard| match shard.position {
            Position::Ended { at_ms } => {
                needed.contains(id) || began_ms.saturating_sub(at_ms) < REMEMBERED_MS
            }
            Position::Start { .. } | Position::After { .. } => true,
        });
    }

    pub fn advance(&mut self, id: &str, position: Position) {
        if let Some(shard) = self.by_id.get_mut(id) {
            shard.position = position;
        }
    }

    /// Records that the target is known to contain every change before the given time.
    pub fn record_complete(&mut self, complete_ms: u64) {
        for shard in self.by_id.values_mut() {
            if let Position::Start { since_ms } = &mut shard.position {
                *since_ms = complete_ms.max(*since_ms);
            }
        }
    }

    pub fn unfinished(&self) -> impl Iterator<Item = (&String, &Shard)> {
        self.by_id.iter().filter(|(_, shard)| !shard.has_ended())
    }

    /// The unfinished shards that have no parent, or whose parent has ended.
    pub fn ready(&self) -> impl Iterator<Item = &String> {
        let has_ended = |id: &String| self.by_id.get(id).is_some_and(Shard::has_ended);
        let ready =
            self.unfinished().filter(move |(_, it)| it.parent.as_ref().is_none_or(has_ended));
        ready.map(|(id, _)| id)
    }

    /// Fails if the parent of a shard has expired before any listing contained it.
    pub fn check_parents(&self) -> Result<(), Gap> {
        for (id, shard) in self.unfinished() {
            if let Some(parent) = shard.parent.as_ref().filter(|it| !self.by_id.contains_key(*it))
                && self.listed_ms.saturating_sub(shard.found_ms) > UNKNOWN_PARENT_MS_MAX
            {
                return Err(Gap(format!("{parent}, the parent of shard {id}, has expired")));
            }
        }
        Ok(())
    }

    /// The shards that have ended since the given time, and of which no child is known.
    pub fn childless_ended_since(&self, since_ms: u64) -> BTreeSet<&String> {
        let parents: BTreeSet<&String> =
            self.by_id.values().filter_map(|shard| shard.parent.as_ref()).collect();
        let ended = self.by_id.iter().filter(
            |(_, shard)| matches!(shard.position, Position::Ended { at_ms } if at_ms >= since_ms),
        );
        ended.map(|(id, _)| id).filter(|id| !parents.contains(id)).collect()
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Each word is `ID` or `PARENT>ID`, followed by `.` if the shard is closed.
    pub fn listing(text: &str) -> Vec<ListedShard> {
        let shard = |word: &str| {
            let name = word.trim_end_matches('.');
            let (parent, id) = name.split_once('>').map_or((None, name), |(a, b)| (Some(a), b));
            ListedShard { id: id.into(), parent: parent.map(Into::into), is_closed: name != word }
        };
        text.split_whitespace().map(shard).collect()
    }

    fn ready(shards: &Shards) -> Vec<&str> {
        shards.ready().map(String::as_str).collect()
    }

    #[test]
    fn a_closed_child_of_an_open_parent_is_replayed_after_it() {
        let mut shards = Shards::before_copy(&listing("b>a. x>b. a>c p p>q. q>r"), 0);
        assert_eq!(ready(&shards), ["c", "p"]);
        shards.advance("p", Position::Ended { at_ms: 1 });
        assert_eq!(ready(&shards), ["c", "q"]);
    }

    #[test]
    fn a_listing_that_omits_a_shard_neither_ends_nor_restarts_it() {
        let mut shards = Shards::before_copy(&listing("a. a>b"), 0);
        shards.add(&listing("b>c"), 10);
        shards.add(&listing("a. a>b. b>c"), 20);
        assert_eq!(ready(&shards), ["b"]);
        shards.advance("b", Position::Ended { at_ms: 30 });
        shards.add(&listing("b>c"), 2 * REMEMBERED_MS);
        assert_eq!(Vec::from_iter(shards.by_id.keys()), ["b", "c"]);
    }

    #[test]
    fn an_unknown_parent_is_awaited_and_then_a_gap() {
        let mut shards = Shards::before_copy(&listing("a."), 0);
        assert_eq!(shards.childless_ended_since(0).len(), 1);
        shards.add(&listing("b>c"), 10);
        assert!(ready(&shards).is_empty() && shards.check_parents().is_ok());
        shards.add(&listing("b>c"), 11 + UNKNOWN_PARENT_MS_MAX);
        assert!(shards.check_parents().is_err());
    }

    #[test]
    fn a_shard_that_appeared_during_a_long_interruption_is_a_gap() {
        let mut shards = Shards::before_copy(&listing("a."), 5);
        shards.add(&listing("a>b"), RETENTION_MS);
        assert_eq!(shards.by_id["b"].checkpoint("b", RETENTION_MS + 5).unwrap(), None);
        assert!(shards.by_id["b"].checkpoint("b", RETENTION_MS + 6).is_err());
    }
}
