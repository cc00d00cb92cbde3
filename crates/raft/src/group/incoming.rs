//! Requests that a replica receives from other members: Raft messages and snapshots.

use super::Group;
use crate::codec::{
    Request, Response, decode_request, decode_snapshot_header, encode_response,
    encode_snapshot_header, encode_snapshot_response,
};
use crate::error::ReplicaError;
use crate::floor::EntryId;
use crate::snapshot::{Chunks, GroupSnapshot, SnapshotData};
use crate::types::{Config, VoteKind};
use bytes::Bytes;
use meridian_base::boxed;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use std::time::Duration;

/// How long pipelined entries wait for the preceding entries that they have overtaken.
const OVERTAKEN_TIMEOUT: Duration = Duration::from_millis(250);

impl Group {
    /// The term and the log index of the last applied entry.
    pub fn last_applied(&self) -> Option<(u64, u64)> {
        let id = self.metrics.borrow_watched().last_applied?;
        Some((id.committed_leader_id().term, id.index))
    }

    pub fn floor(&self) -> (u64, u64) {
        let floor = self.floor.get();
        (floor.term, floor.index)
    }

    /// Refuses leaders and candidates that lack an entry which [`Group::last_applied`] has returned on any member.
    pub fn raise_floor(&self, entry: EntryId) {
        self.floor.raise(entry);
    }

    /// Handles a message from another member, and returns the encoded response.
    ///
    /// # Errors
    ///
    /// Fails if the message is invalid, the sender is below the floor, or the replica has stopped.
    pub async fn handle(&self, message: &[u8]) -> Result<Bytes, ReplicaError> {
        let response = match decode_request(message)? {
            Request::Append(rpc) => self.append(rpc).await?,
            Request::Pipelined(rpc) => self.append_in_order(rpc).await?,
            Request::Vote(rpc) => self.consider_vote(rpc, VoteKind::Binding).await?,
            Request::PreVote(rpc) => self.consider_vote(rpc, VoteKind::PreVote).await?,
            Request::Transfer(rpc) => self.accept_transfer(rpc).await,
            Request::ReadIndex => {
                self.expedite_commit_notices();
                Box::pin(crate::wide_area::read_index_response(&self.raft)).await?
            }
        };
        Ok(Bytes::from(encode_response(&response)))
    }

    async fn append(&self, rpc: AppendEntriesRequest<Config>) -> Result<Response, ReplicaError> {
        self.floor.check_leader(&rpc.vote)?;
        self.participant.record_leader_message(&rpc.vote);
        let is_alone = rpc.entries.iter().any(|entry| self.election_guard.is_alone_after(entry));
        let result = if self.election_guard.can_bypass(is_alone) {
            self.raft.append_entries(rpc).await.map_err(ReplicaError::from)
        } else {
            self.append_guarded(rpc, is_alone).await
        };
        Ok(Response::Append(result?.into()))
    }

    #[boxed]
    async fn append_guarded(
        &self,
        rpc: AppendEntriesRequest<Config>,
        is_alone: bool,
    ) -> Result<AppendResult<Config>, ReplicaError> {
        let raft = self.raft.clone();
        let append = async move { raft.append_entries(rpc).await.map_err(ReplicaError::from) };
        self.election_guard.deliver(is_alone, append).await
    }

    #[boxed]
    async fn append_in_order(
        &self,
        rpc: AppendEntriesRequest<Config>,
    ) -> Result<Response, ReplicaError> {
        self.floor.check_leader(&rpc.vote)?;
        let previous = rpc.prev_log_id.map(|id| id.index);
        let wait = self.raft.wait(Some(OVERTAKEN_TIMEOUT));
        // After a timeout the response is a conflict, and the leader resends the entries.
        let _ = wait
            .metrics(|metrics| metrics.last_log_index >= previous, "the preceding entries")
            .await;
        self.append(rpc).await
    }

    #[boxed]
    async fn consider_vote(
        &self,
        mut rpc: VoteRequest<Config>,
        kind: VoteKind,
    ) -> Result<Response, ReplicaError> {
        self.floor.check_candidate(&rpc)?;
        self.resolve_transfer(&mut rpc);
        let response = match self.participant.vote_if_refusing(&rpc, kind) {
            Some(vote) => Ok(VoteResponse::new(vote, self.log.last(), false)),
            None if kind == VoteKind::Binding => self.raft.vote(rpc).await,
            None => {
                self.end_lease_of_candidate(&rpc).await;
                self.raft.pre_vote(rpc).await
            }
        };
        response.map(Response::Vote).map_err(ReplicaError::from)
    }

    #[boxed]
    async fn accept_transfer(&self, rpc: TransferLeaderRequest<Config>) -> Response {
        self.participant.note_transfer(rpc.from_leader().leader_id.term);
        Response::Transfer(matches!(self.raft.handle_transfer_leader(rpc).await, Ok(Ok(()))))
    }

    /// Opens a snapshot of the applied state for a member that must be rebuilt, and returns its header and chunks.
    ///
    /// # Errors
    ///
    /// Nothing is applied yet, or the replica has stopped.
    #[boxed]
    pub async fn snapshot(&self) -> Result<(Bytes, Chunks), ReplicaError> {
        let snapshot = self.raft.get_snapshot().await?;
        let snapshot = snapshot.ok_or(ReplicaError::NothingApplied)?;
        let vote = self.metrics.borrow_watched().vote;
        let header = Bytes::from(encode_snapshot_header(&vote, &snapshot.meta));
        Ok((header, snapshot.snapshot.take()))
    }

    /// Installs a snapshot that the leader sent.
    #[boxed]
    pub async fn handle_snapshot(
        &self,
        header: &[u8],
        chunks: Chunks,
    ) -> Result<Bytes, ReplicaError> {
        let (vote, meta) = decode_snapshot_header(header)?;
        self.floor.check_leader(&vote)?;
        self.participant.record_leader_message(&vote);
        let is_alone = self.election_guard.is_alone_in(meta.last_membership.membership());
        let snapshot = GroupSnapshot { meta, snapshot: SnapshotData::new(chunks) };
        let raft = self.raft.clone();
        let install = async move {
            raft.install_full_snapshot(vote, snapshot).await.map_err(ReplicaError::from)
        };
        let response = self.election_guard.deliver(is_alone, install).await?;
        Ok(Bytes::from(encode_snapshot_response(&response)))
    }
}
