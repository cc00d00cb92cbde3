//! The storage and wire encoding of log entries, votes, memberships and Raft messages.
//!
//! # Invariants
//!
//! - Every message and every stored payload begins with [`FORMAT`]. Older formats remain readable.
//! - Decoding never panics and never trusts a length.
//!
//! Tested by round trips and by arbitrary bytes.

use crate::types::{
    Config, Entry, LogId, Membership, Payload, SnapshotMeta, StoredMembership, Vote, command_bytes,
    log_id,
};
use bytes::Bytes;
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint};
use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};
use std::collections::{BTreeMap, BTreeSet};

/// The format of everything that this module writes.
pub const FORMAT: u8 = 1;

/// The first byte of an entry's payload.
mod payload_tag {
    pub const BLANK: u8 = 0;
    pub const COMMAND: u8 = 1;
    pub const MEMBERSHIP: u8 = 2;
}

/// The byte after the format in a [`Request`].
mod request_tag {
    pub const APPEND: u8 = 0;
    pub const VOTE: u8 = 1;
    pub const PRE_VOTE: u8 = 2;
    pub const TRANSFER: u8 = 3;
    pub const PIPELINED: u8 = 4;
    pub const READ_INDEX: u8 = 5;
}

/// The byte after the format in a [`Response`].
mod response_tag {
    pub const SUCCESS: u8 = 0;
    pub const PARTIAL_SUCCESS: u8 = 1;
    pub const CONFLICT: u8 = 2;
    pub const HIGHER_VOTE: u8 = 3;
    pub const VOTE: u8 = 4;
    pub const TRANSFER: u8 = 5;
    pub const READ_INDEX: u8 = 6;
}

/// A Raft message to another member of a group.
#[derive(Debug)]
pub enum Request {
    /// Entries or a heartbeat.
    Append(AppendEntriesRequest<Config>),
    /// Requests a vote.
    Vote(VoteRequest<Config>),
    /// Asks whether the member would grant a vote.
    PreVote(VoteRequest<Config>),
    /// Announces a leadership transfer.
    Transfer(TransferLeaderRequest<Config>),
    /// Entries that were sent before the preceding ones were acknowledged, and may overtake them.
    Pipelined(AppendEntriesRequest<Config>),
    /// Requests the member's vote and, from a leader, its commit index.
    ReadIndex,
}

/// The response to a [`Request`].
#[derive(Debug)]
pub enum Response {
    /// The response to [`Request::Append`] and [`Request::Pipelined`].
    Append(AppendResponse),
    /// The response to [`Request::Vote`] and [`Request::PreVote`].
    Vote(VoteResponse<Config>),
    /// The response to [`Request::Transfer`]: true if the member accepted the transfer.
    Transfer(bool),
    /// The response to [`Request::ReadIndex`].
    ReadIndex(Vote, Option<LeaderCommit>),
}

/// A member's response to entries. It omits the log ids that the leader knows from its request.
#[derive(Debug)]
pub enum AppendResponse {
    Success,
    /// The member accepted the entries up to this one.
    PartialSuccess(Option<LogId>),
    /// The member lacks the entry that precedes the sent entries.
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<Config>> for AppendResponse {
    /// openraft accepts either all entries of a request or none.
    fn from(result: AppendResult<Config>) -> Self {
        match result {
            Ok(_) => AppendResponse::Success,
            Err(AppendError::Conflict { .. }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        }
    }
}

/// What a leader that has committed an entry of its term reports to a reader.
#[derive(Debug)]
pub struct LeaderCommit {
    pub index: u64,
    pub membership: Membership,
}

fn put_log_id(out: &mut Vec<u8>, id: &LogId) {
    put_varint(out, id.committed_leader_id().term);
    put_varint(out, id.index);
}

fn get_log_id(reader: &mut Reader<'_>) -> Result<LogId, DecodeError> {
    let term = reader.varint()?;
    Ok(log_id(term, reader.varint()?))
}

fn put_option<T>(out: &mut Vec<u8>, value: Option<&T>, put: impl Fn(&mut Vec<u8>, &T)) {
    out.push(u8::from(value.is_some()));
    if let Some(value) = value {
        put(out, value);
    }
}

fn get_option<'a, T>(
    reader: &mut Reader<'a>,
    get: impl Fn(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    match reader.u8()? {
        0 => Ok(None),
        1 => get(reader).map(Some),
        _ => Err(DecodeError::Unknown("option")),
    }
}

fn get_bool(reader: &mut Reader<'_>) -> Result<bool, DecodeError> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(DecodeError::Unknown("boolean")),
    }
}

fn put_vote(out: &mut Vec<u8>, vote: &Vote) {
    put_varint(out, vote.leader_id.term);
    put_varint(out, vote.leader_id.voted_for);
    out.push(u8::from(vote.committed));
}

fn get_vote(reader: &mut Reader<'_>) -> Result<Vote, DecodeError> {
    let term = reader.varint()?;
    let node = reader.varint()?;
    let mut vote = Vote::new(term, node);
    vote.committed = get_bool(reader)?;
    Ok(vote)
}

fn put_membership(out: &mut Vec<u8>, membership: &Membership) {
    put_varint(out, membership.get_joint_config().len() as u64);
    for config in membership.get_joint_config() {
        put_varint(out, config.len() as u64);
        config.iter().for_each(|id| put_varint(out, *id));
    }
    let nodes: Vec<u64> = membership.nodes().map(|(id, _)| *id).collect();
    put_varint(out, nodes.len() as u64);
    nodes.iter().for_each(|id| put_varint(out, *id));
}

fn get_membership(reader: &mut Reader<'_>) -> Result<Membership, DecodeError> {
    let count = reader.length_prefix()?;
    let configs = (0..count)
        .map(|_| {
            let members = reader.length_prefix()?;
            (0..members).map(|_| reader.varint()).collect::<Result<BTreeSet<u64>, _>>()
        })
        .collect::<Result<Vec<_>, _>>()?;
    let count = reader.length_prefix()?;
    let nodes = (0..count)
        .map(|_| Ok((reader.varint()?, openraft::impls::EmptyNode {})))
        .collect::<Result<BTreeMap<_, _>, DecodeError>>()?;
    Membership::new(configs, nodes).map_err(|_| DecodeError::Unknown("membership"))
}

/// Appends a stored membership.
pub fn put_stored_membership(out: &mut Vec<u8>, stored: &StoredMembership) {
    put_option(out, stored.log_id().as_ref(), put_log_id);
    put_membership(out, stored.membership());
}

/// Reads a stored membership.
pub fn get_stored_membership(reader: &mut Reader<'_>) -> Result<StoredMembership, DecodeError> {
    let id = get_option(reader, get_log_id)?;
    Ok(StoredMembership::new(id, get_membership(reader)?))
}

/// Returns a buffer that holds the format byte, and has capacity for these entries.
fn new_buffer(entries: &[Entry]) -> Vec<u8> {
    /// Enough for the integer fields of a message or an entry, unless they are very large.
    const FIELD_BYTES: usize = 24;
    let bytes = |entry: &Entry| FIELD_BYTES + command_bytes(entry);
    let mut out = Vec::with_capacity(FIELD_BYTES + entries.iter().map(bytes).sum::<usize>());
    out.push(FORMAT);
    out
}

/// Encodes an entry's payload for storage. The log record holds the term and the log index.
pub fn encode_payload(entry: &Entry) -> Vec<u8> {
    let mut out = new_buffer(std::slice::from_ref(entry));
    put_payload(&mut out, entry);
    out
}

fn put_payload(out: &mut Vec<u8>, entry: &Entry) {
    match &entry.payload {
        EntryPayload::Blank => out.push(payload_tag::BLANK),
        EntryPayload::Normal(Payload(bytes)) => {
            out.push(payload_tag::COMMAND);
            put_bytes(out, bytes);
        }
        EntryPayload::Membership(membership) => {
            out.push(payload_tag::MEMBERSHIP);
            put_membership(out, membership);
        }
    }
}

fn get_payload(reader: &mut Reader<'_>) -> Result<EntryPayload<Payload, Membership>, DecodeError> {
    Ok(match reader.u8()? {
        payload_tag::BLANK => EntryPayload::Blank,
        payload_tag::COMMAND => {
            EntryPayload::Normal(Payload(Bytes::copy_from_slice(reader.bytes()?)))
        }
        payload_tag::MEMBERSHIP => EntryPayload::Membership(get_membership(reader)?),
        _ => return Err(DecodeError::Unknown("entry payload")),
    })
}

fn check_format(reader: &mut Reader<'_>) -> Result<(), DecodeError> {
    if reader.u8()? == FORMAT { Ok(()) } else { Err(DecodeError::Unknown("format")) }
}

/// Decodes a stored entry payload.
pub fn decode_payload(term: u64, index: u64, bytes: &[u8]) -> Result<Entry, DecodeError> {
    let mut reader = Reader::new(bytes);
    check_format(&mut reader)?;
    let payload = get_payload(&mut reader)?;
    reader.end()?;
    Ok(Entry { log_id: log_id(term, index), payload })
}

/// Encodes a vote for storage.
pub fn encode_vote(vote: &Vote) -> Vec<u8> {
    let mut out = vec![FORMAT];
    put_vote(&mut out, vote);
    out
}

/// Decodes a stored vote.
pub fn decode_vote(bytes: &[u8]) -> Result<Vote, DecodeError> {
    let mut reader = Reader::new(bytes);
    check_format(&mut reader)?;
    get_vote(&mut reader)
}

/// Encodes a log id for storage.
pub fn encode_log_id(id: &LogId) -> Vec<u8> {
    let mut out = new_buffer(&[]);
    put_log_id(&mut out, id);
    out
}

/// Decodes a stored log id.
pub fn decode_log_id(bytes: &[u8]) -> Result<LogId, DecodeError> {
    let mut reader = Reader::new(bytes);
    check_format(&mut reader)?;
    get_log_id(&mut reader)
}

pub fn encode_request(request: &Request) -> Vec<u8> {
    let mut out = match request {
        Request::Append(append) | Request::Pipelined(append) => new_buffer(&append.entries),
        _ => new_buffer(&[]),
    };
    match request {
        Request::ReadIndex => out.push(request_tag::READ_INDEX),
        Request::Append(append) | Request::Pipelined(append) => {
            let is_pipelined = matches!(request, Request::Pipelined(_));
            out.push(if is_pipelined { request_tag::PIPELINED } else { request_tag::APPEND });
            put_vote(&mut out, &append.vote);
            put_option(&mut out, append.prev_log_id.as_ref(), put_log_id);
            put_option(&mut out, append.leader_commit.as_ref(), put_log_id);
            put_varint(&mut out, append.entries.len() as u64);
            for entry in &append.entries {
                put_log_id(&mut out, &entry.log_id);
                put_payload(&mut out, entry);
            }
        }
        Request::Vote(vote) => put_vote_request(&mut out, request_tag::VOTE, vote),
        Request::PreVote(vote) => put_vote_request(&mut out, request_tag::PRE_VOTE, vote),
        Request::Transfer(transfer) => {
            out.push(request_tag::TRANSFER);
            put_vote(&mut out, transfer.from_leader());
            put_varint(&mut out, *transfer.to_node_id());
            put_option(&mut out, transfer.last_log_id(), put_log_id);
        }
    }
    out
}

fn put_vote_request(out: &mut Vec<u8>, tag: u8, request: &VoteRequest<Config>) {
    out.push(tag);
    put_vote(out, &request.vote);
    put_option(out, request.last_log_id.as_ref(), put_log_id);
    out.push(u8::from(request.leadership_transfer_from.is_some()));
}

fn get_vote_request(reader: &mut Reader<'_>) -> Result<VoteRequest<Config>, DecodeError> {
    let vote = get_vote(reader)?;
    let mut request = VoteRequest::new(vote, get_option(reader, get_log_id)?);
    // The format does not name the leader that began a transfer; see `Group::resolve_transfer`.
    let previous_term = Vote::new_committed(vote.leader_id.term.saturating_sub(1), 0);
    request.leadership_transfer_from = get_bool(reader)?.then_some(previous_term);
    Ok(request)
}

pub fn decode_request(bytes: &[u8]) -> Result<Request, DecodeError> {
    let mut reader = Reader::new(bytes);
    check_format(&mut reader)?;
    let request = match reader.u8()? {
        request_tag::APPEND => Request::Append(get_append(&mut reader)?),
        request_tag::VOTE => Request::Vote(get_vote_request(&mut reader)?),
        request_tag::PRE_VOTE => Request::PreVote(get_vote_request(&mut reader)?),
        request_tag::TRANSFER => {
            let from = get_vote(&mut reader)?;
            let to = reader.varint()?;
            let last = get_option(&mut reader, get_log_id)?;
            Request::Transfer(TransferLeaderRequest::new(from, to, last))
        }
        request_tag::PIPELINED => Request::Pipelined(get_append(&mut reader)?),
        request_tag::READ_INDEX => Request::ReadIndex,
        _ => return Err(DecodeError::Unknown("message")),
    };
    reader.end()?;
    Ok(request)
}

fn get_append(reader: &mut Reader<'_>) -> Result<AppendEntriesRequest<Config>, DecodeError> {
    let vote = get_vote(reader)?;
    let prev_log_id = get_option(reader, get_log_id)?;
    let leader_commit = get_option(reader, get_log_id)?;
    let count = reader.length_prefix()?;
    let entries = (0..count)
        .map(|_| Ok(Entry { log_id: get_log_id(reader)?, payload: get_payload(reader)? }))
        .collect::<Result<Vec<_>, DecodeError>>()?;
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

pub fn encode_response(response: &Response) -> Vec<u8> {
    let mut out = vec![FORMAT];
    match response {
        Response::Append(AppendResponse::Success) => out.push(response_tag::SUCCESS),
        Response::Append(AppendResponse::PartialSuccess(id)) => {
            out.push(response_tag::PARTIAL_SUCCESS);
            put_option(&mut out, id.as_ref(), put_log_id);
        }
        Response::Append(AppendResponse::Conflict) => out.push(response_tag::CONFLICT),
        Response::Append(AppendResponse::HigherVote(vote)) => {
            out.push(response_tag::HIGHER_VOTE);
            put_vote(&mut out, vote);
        }
        Response::Vote(vote) => {
            out.push(response_tag::VOTE);
            put_vote(&mut out, &vote.vote);
            put_option(&mut out, vote.last_log_id.as_ref(), put_log_id);
            out.push(u8::from(vote.vote_granted));
        }
        Response::Transfer(accepted) => out.extend([response_tag::TRANSFER, u8::from(*accepted)]),
        Response::ReadIndex(vote, commit) => {
            out.push(response_tag::READ_INDEX);
            put_vote(&mut out, vote);
            put_option(&mut out, commit.as_ref(), |out, commit| {
                put_varint(out, commit.index);
                put_membership(out, &commit.membership);
            });
        }
    }
    out
}

pub fn decode_response(bytes: &[u8]) -> Result<Response, DecodeError> {
    let mut reader = Reader::new(bytes);
    check_format(&mut reader)?;
    let response = match reader.u8()? {
        response_tag::SUCCESS => Response::Append(AppendResponse::Success),
        response_tag::PARTIAL_SUCCESS => {
            let id = get_option(&mut reader, get_log_id)?;
            Response::Append(AppendResponse::PartialSuccess(id))
        }
        response_tag::CONFLICT => Response::Append(AppendResponse::Conflict),
        response_tag::HIGHER_VOTE => {
            Response::Append(AppendResponse::HigherVote(get_vote(&mut reader)?))
        }
        response_tag::VOTE => {
            let vote = get_vote(&mut reader)?;
            let last = get_option(&mut reader, get_log_id)?;
            Response::Vote(VoteResponse::new(vote, last, get_bool(&mut reader)?))
        }
        response_tag::TRANSFER => Response::Transfer(get_bool(&mut reader)?),
        response_tag::READ_INDEX => {
            let vote = get_vote(&mut reader)?;
            let commit = get_option(&mut reader, |reader| {
                Ok(LeaderCommit { index: reader.varint()?, membership: get_membership(reader)? })
            })?;
            Response::ReadIndex(vote, commit)
        }
        _ => return Err(DecodeError::Unknown("answer")),
    };
    reader.end()?;
    Ok(response)
}

/// Encodes a snapshot's header: the leader's vote, and the last entry and membership that the snapshot covers.
pub fn encode_snapshot_header(vote: &Vote, meta: &SnapshotMeta) -> Vec<u8> {
    let mut out = vec![FORMAT];
    put_vote(&mut out, vote);
    put_option(&mut out, meta.last_log_id.as_ref(), put_log_id);
    put_stored_membership(&mut out, &meta.last_membership);
    out
}

pub fn decode_snapshot_header(bytes: &[u8]) -> Result<(Vote, SnapshotMeta), DecodeError> {
    let mut reader = Reader::new(bytes);
    check_format(&mut reader)?;
    let vote = get_vote(&mut reader)?;
    let last_log_id = get_option(&mut reader, get_log_id)?;
    let last_membership = get_stored_membership(&mut reader)?;
    reader.end()?;
    Ok((vote, SnapshotMeta { last_log_id, last_membership }))
}

pub fn encode_snapshot_response(response: &SnapshotResponse<Config>) -> Vec<u8> {
    encode_vote(&response.vote)
}

pub fn decode_snapshot_response(bytes: &[u8]) -> Result<SnapshotResponse<Config>, DecodeError> {
    Ok(SnapshotResponse { vote: decode_vote(bytes)? })
}

#[cfg(test)]
mod tests;
