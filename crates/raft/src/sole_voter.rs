//! Makes the survivor of two voters the only one, by appending a membership to its closed log.
//!
//! Every quorum of two voters includes both. The survivor therefore has every committed entry and every membership
//! that the group has reached, and no leader had a term above that of the survivor's vote. An entry of the next term
//! conflicts with no committed entry, and the survivor commits it once it has elected itself.
//!
//! # Invariants
//!
//! - The last membership in the log decides, whether or not it is committed. It has exactly the two voters.
//! - The log reaches the group's floor. A replica that is being refilled passes through former memberships.
//! - The caller ensures that the log has lost nothing, and that the other voter can never take part again.
//!
//! Tested below, and with openraft by `cluster_tests/recovery/offline.rs` of `meridian-node`.

use crate::codec::{decode_payload, decode_vote, encode_payload, encode_vote};
use crate::floor::EntryId;
use crate::machine::Applied;
use crate::types::{Entry, LogId, Membership, Vote, log_id};
use bytes::Bytes;
use meridian_base::codec::DecodeError;
use meridian_base::{GroupId, LogIndex, NodeId};
use meridian_storage::{LogReader, LogRecord, RecoveredGroup, StorageError};
use openraft::EntryPayload;
use std::collections::BTreeSet;

/// The reason why a stored replica cannot become the only voter.
#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    #[error("its log does not continue the state in its engine")]
    LogGap,
    #[error("its voters are {voters:?}, not exactly nodes {survivor} and {lost}")]
    OtherVoters { voters: Vec<BTreeSet<u64>>, survivor: NodeId, lost: NodeId },
    /// The log ends below the group's floor.
    #[error("this replica was still catching up")]
    CatchingUp,
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A stored entry or vote is invalid.
    #[error(transparent)]
    InvalidRecord(#[from] DecodeError),
    /// The membership in the engine is invalid.
    #[error(transparent)]
    InvalidMembership(#[from] std::io::Error),
}

/// A replica of a stopped node.
pub struct StoredReplica<'a> {
    pub group: GroupId,
    pub reader: &'a LogReader,
    pub log: &'a RecoveredGroup,
    pub applied: Applied,
}

impl StoredReplica<'_> {
    /// The entries after the applied position.
    fn unapplied(
        &self,
    ) -> Result<impl Iterator<Item = Result<Entry, TakeoverError>>, TakeoverError> {
        let applied = self.applied.at.map(|(_, index)| index.0);
        let is_logged = |(term, index): (u64, LogIndex)| {
            self.log.entries.get(&index.0).is_some_and(|entry| entry.term == term)
        };
        let purged = self.log.purged.as_ref().map(|purged| purged.upto);
        if applied != purged && !self.applied.at.is_some_and(is_logged) {
            return Err(TakeoverError::LogGap);
        }
        let entries = self.log.entries.range(applied.map_or(0, |index| index + 1)..);
        Ok(entries.map(|(index, entry)| {
            let payload = self.reader.read(entry.location)?;
            decode_payload(entry.term, *index, &payload).map_err(TakeoverError::from)
        }))
    }

    /// The commands after the applied position, including any that are not committed.
    pub fn unapplied_commands(&self) -> Result<Vec<(LogIndex, Bytes)>, TakeoverError> {
        let mut commands = Vec::new();
        for entry in self.unapplied()? {
            if let Entry { log_id, payload: EntryPayload::Normal(command) } = entry? {
                commands.push((LogIndex(log_id.index), command.0));
            }
        }
        Ok(commands)
    }

    /// The last entry and the last membership.
    fn last_entry_and_membership(&self) -> Result<(Option<LogId>, Membership), TakeoverError> {
        let (mut last, members) = self.applied.decode()?;
        let mut members = members.membership().clone();
        for entry in self.unapplied()? {
            let entry = entry?;
            last = Some(entry.log_id);
            if let EntryPayload::Membership(later) = entry.payload {
                members = later;
            }
        }
        Ok((last, members))
    }

    pub fn is_sole_voter(&self, node: NodeId) -> bool {
        let alone = [BTreeSet::from([node.0])];
        self.last_entry_and_membership()
            .is_ok_and(|(_, members)| *members.get_joint_config() == alone)
    }

    /// The records that make `survivor` the only voter; none if the group has a majority without `lost`.
    pub fn take_over(
        &self,
        survivor: NodeId,
        lost: NodeId,
        floor: EntryId,
    ) -> Result<Option<[LogRecord; 2]>, TakeoverError> {
        let (last, members) = self.last_entry_and_membership()?;
        let configs = members.get_joint_config();
        if configs.iter().all(|voters| voters.len() > 2 || !voters.contains(&lost.0)) {
            return Ok(None);
        }
        if survivor == lost || *configs != [BTreeSet::from([survivor.0, lost.0])] {
            return Err(TakeoverError::OtherVoters { voters: configs.clone(), survivor, lost });
        }
        let last =
            last.map(EntryId::of).filter(|last| *last >= floor).ok_or(TakeoverError::CatchingUp)?;
        let vote = self.log.vote.as_deref().map(decode_vote).transpose()?;
        let term = vote.map_or(0, |vote| vote.leader_id.term).max(last.term) + 1;
        let group = self.group.to_u64();
        let index = last.index + 1;
        let alone = Membership::new_with_defaults(
            vec![BTreeSet::from([survivor.0])],
            members.non_write_voter_ids(),
        );
        let entry = Entry { log_id: log_id(term, index), payload: EntryPayload::Membership(alone) };
        Ok(Some([
            LogRecord::Vote { group, bytes: encode_vote(&Vote::new(term, survivor.0)) },
            LogRecord::Entry { group, index, term, payload: encode_payload(&entry) },
        ]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_storage::{RealDisk, SegmentedLog};
    use std::sync::Arc;

    /// The entry with which node 1 takes over from node 2, given memberships of term 1 and a vote of term 7.
    fn take_over(
        history: &[&[&[u64]]],
        floor: EntryId,
        applied: Applied,
    ) -> Result<Option<Entry>, TakeoverError> {
        let dir = tempfile::tempdir().unwrap();
        let group = GroupId::Region.to_u64();
        let open = || {
            let disk = RealDisk::open(dir.path()).unwrap();
            SegmentedLog::open(Arc::new(disk), Default::default()).unwrap()
        };
        let mut records = vec![LogRecord::Vote { group, bytes: encode_vote(&Vote::new(7, 2)) }];
        for (index, configs) in (0..).zip(history) {
            let entry = Entry {
                log_id: log_id(1, index),
                payload: EntryPayload::Membership(members(configs)),
            };
            records.push(LogRecord::Entry {
                group,
                index,
                term: 1,
                payload: encode_payload(&entry),
            });
        }
        let (mut log, _) = open();
        log.append(&records).unwrap();
        log.sync().unwrap();
        drop(log);
        let (log, found) = open();
        let replica = StoredReplica {
            group: GroupId::Region,
            reader: &log.reader(),
            log: &found[&group],
            applied,
        };
        Ok(replica.take_over(NodeId(1), NodeId(2), floor)?.map(|[_, record]| {
            let LogRecord::Entry { index, term, payload, .. } = record else { panic!("no entry") };
            decode_payload(term, index, &payload).unwrap()
        }))
    }

    /// Node 9 is a learner.
    fn members(configs: &[&[u64]]) -> Membership {
        let configs = configs.iter().map(|voters| voters.iter().copied().collect());
        Membership::new_with_defaults(configs.collect(), [9])
    }

    #[test]
    fn only_the_last_logged_membership_of_exactly_the_two_voters_qualifies() {
        let after =
            |history: &[&[&[u64]]]| take_over(history, EntryId::default(), Applied::default());
        let entry = after(&[&[&[1, 2, 3], &[1, 2]], &[&[1, 2]]]).unwrap().unwrap();
        assert_eq!(entry.log_id, log_id(8, 2));
        assert!(matches!(entry.payload, EntryPayload::Membership(it) if it == members(&[&[1]])));
        for intact in [&[1][..], &[1, 3], &[1, 2, 3]] {
            assert!(after(&[&[&[1, 2]], &[intact]]).unwrap().is_none(), "{intact:?}");
        }
        let others: [&[&[u64]]; 4] =
            [&[&[1, 2], &[1, 2, 3]], &[&[2], &[1, 2]], &[&[2]], &[&[2, 3]]];
        for last in others {
            let result = after(&[&[&[1, 2]], last]);
            assert!(matches!(result, Err(TakeoverError::OtherVoters { .. })), "{last:?}");
        }
    }

    #[test]
    fn an_incomplete_replica_does_not_take_over() {
        let with = |floor, at| take_over(&[&[&[1, 2]]], floor, Applied { at, members: Vec::new() });
        assert!(with(EntryId { term: 1, index: 0 }, None).unwrap().is_some());
        let result = with(EntryId { term: 1, index: 1 }, None);
        assert!(matches!(result, Err(TakeoverError::CatchingUp)));
        for at in [(2, LogIndex(0)), (1, LogIndex(5))] {
            let result = with(EntryId { term: 0, index: 0 }, Some(at));
            assert!(matches!(result, Err(TakeoverError::LogGap)));
        }
    }
}
