//! Rebuilds a closed replica's state machine from a peer, if the log was purged beyond the applied position.
//!
//! # Invariants
//!
//! - The vote and every entry that is consistent with the peer's snapshot stay in the log, so the
//!   replica keeps everything that it acknowledged.
//! - A snapshot that ends before the log begins is rejected, because it would leave a gap.
//!
//! Tested by `group/tests.rs`, by every simulation seed that loses an engine behind a purged log,
//! and with damaged files by `meridian-node`.

use crate::codec::decode_snapshot_header;
use crate::log::NodeLog;
use crate::machine::{Applied, MachineError, StateMachine};
use crate::snapshot::Chunks;
use meridian_base::{GroupId, LogIndex, boxed};
use meridian_runtime as rt;

#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// The snapshot header is invalid.
    #[error("the snapshot's header cannot be read")]
    InvalidHeader,
    /// The snapshot ends before this replica's log begins. The caller can try another peer, or retry later.
    #[error("the snapshot ends at {has:?}, and the log begins after {needs}")]
    TooOld {
        /// The last log index that the snapshot covers.
        has: Option<u64>,
        /// The last log index that the snapshot must cover.
        needs: u64,
    },
    /// The state machine failed to install the snapshot.
    #[error(transparent)]
    Install(#[from] MachineError),
}

/// The last log index that a snapshot must cover before the group can be opened. Returns `None` if the log
/// has every entry after the state machine's applied position.
pub fn required_snapshot_index(
    log: &NodeLog,
    group: GroupId,
    machine: &dyn StateMachine,
) -> Option<LogIndex> {
    let purged = log.recovered_purge_index(group.to_u64()).map(LogIndex);
    let applied = machine.applied().at.map(|(_, index)| index);
    purged.filter(|purged| applied < Some(*purged))
}

/// Replaces a closed replica's state with a peer's snapshot, which must cover `upto`, and makes it durable.
/// Returns the state machine and its new applied log index.
#[boxed]
pub async fn install(
    mut machine: Box<dyn StateMachine>,
    upto: LogIndex,
    header: &[u8],
    chunks: Chunks,
) -> (Box<dyn StateMachine>, Result<LogIndex, RebuildError>) {
    let meta = match decode_snapshot_header(header) {
        Ok((_, meta)) => meta,
        Err(_) => return (machine, Err(RebuildError::InvalidHeader)),
    };
    let Some(at) = meta.last_log_id.filter(|id| id.index >= upto.0) else {
        let has = meta.last_log_id.map(|id| id.index);
        return (machine, Err(RebuildError::TooOld { has, needs: upto.0 }));
    };
    rt::blocking(move || {
        let done = machine.install(chunks, &Applied::of(&meta)).and_then(|()| machine.persist()());
        (machine, done.map(|()| LogIndex(at.index)).map_err(RebuildError::from))
    })
    .await
}
