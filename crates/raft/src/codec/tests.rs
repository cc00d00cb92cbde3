//! Raft messages survive a round trip, match their samples, and are refused when damaged.

use super::*;
use std::collections::BTreeSet;

fn membership() -> Membership {
    let nodes: BTreeMap<u64, openraft::impls::EmptyNode> =
        [1, 2, 3, 9].into_iter().map(|n| (n, openraft::impls::EmptyNode {})).collect();
    Membership::new(vec![BTreeSet::from([1, 2]), BTreeSet::from([1, 3])], nodes).unwrap()
}

fn entries() -> Vec<Entry> {
    [
        EntryPayload::Blank,
        EntryPayload::Normal(Payload(Bytes::from_static(b"decision"))),
        EntryPayload::Membership(membership()),
    ]
    .into_iter()
    .enumerate()
    .map(|(i, payload)| Entry { log_id: log_id(7, 40 + i as u64), payload })
    .collect()
}

#[test]
fn entries_round_trip() {
    for entry in entries() {
        let bytes = encode_payload(&entry);
        assert_eq!(decode_payload(7, entry.log_id.index, &bytes).unwrap(), entry);
    }
}

#[test]
fn requests_round_trip_and_match_their_samples() {
    let vote = Vote::new_committed(7, 2);
    let append = AppendEntriesRequest {
        vote,
        prev_log_id: Some(log_id(6, 39)),
        entries: entries(),
        leader_commit: None,
    };
    let vote_request = VoteRequest::new(vote, Some(log_id(6, 1)));
    let transfer = TransferLeaderRequest::new(vote, 3, Some(log_id(1, 2)));
    let mut messages = Vec::new();
    for request in [
        Request::Append(append.clone()),
        Request::Vote(vote_request.clone()),
        Request::PreVote(vote_request),
        Request::Transfer(transfer),
        Request::Pipelined(AppendEntriesRequest {
            entries: Vec::new(),
            prev_log_id: None,
            ..append
        }),
        Request::ReadIndex,
    ] {
        let bytes = encode_request(&request);
        let again = decode_request(&bytes).unwrap();
        assert_eq!(format!("{again:?}"), format!("{request:?}"));
        assert_eq!(encode_request(&again), bytes);
        messages.push(bytes);
    }
    assert_recorded("requests.v1.txt", &messages);
    assert_every_tag(&messages, decode_request);
}

#[test]
fn responses_round_trip_and_match_their_samples() {
    let vote = Vote::new(7, 2);
    let mut messages = Vec::new();
    for response in [
        Response::Append(AppendResponse::Success),
        Response::Append(AppendResponse::PartialSuccess(Some(log_id(1, 2)))),
        Response::Append(AppendResponse::Conflict),
        Response::Append(AppendResponse::HigherVote(vote)),
        Response::Vote(VoteResponse::new(vote, None, true)),
        Response::Transfer(true),
        Response::ReadIndex(vote, None),
        Response::ReadIndex(vote, Some(LeaderCommit { index: 40, membership: membership() })),
    ] {
        let bytes = encode_response(&response);
        assert_eq!(encode_response(&decode_response(&bytes).unwrap()), bytes);
        messages.push(bytes);
    }
    assert_recorded("responses.v1.txt", &messages);
    assert_every_tag(&messages, decode_response);
}

#[test]
fn damaged_bytes_are_refused_without_panic() {
    let bytes = encode_request(&Request::Append(AppendEntriesRequest {
        vote: Vote::new_committed(7, 2),
        prev_log_id: None,
        entries: entries(),
        leader_commit: Some(log_id(7, 41)),
    }));
    for cut in 0..bytes.len() {
        assert!(decode_request(&bytes[..cut]).is_err(), "cut at {cut}");
    }
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0xff;
        let _ = decode_request(&damaged);
        let _ = decode_response(&damaged);
        let _ = decode_snapshot_header(&damaged);
    }
}

/// Asserts that the messages are those of a sample file, which has one on each line. Nodes of
/// different releases exchange these bytes, so a recorded line never changes.
fn assert_recorded(file: &str, messages: &[Vec<u8>]) {
    let path = format!("{}/samples/{file}", env!("CARGO_MANIFEST_DIR"));
    let lines: String =
        messages.iter().map(|bytes| format!("{}\n", bytes.escape_ascii())).collect();
    let recorded = std::fs::read_to_string(path).unwrap();
    assert!(recorded == lines, "{file} differs; the messages are now:\n{lines}");
}

/// Asserts that there is a message for every tag that `decode` knows.
fn assert_every_tag<T>(messages: &[Vec<u8>], decode: fn(&[u8]) -> Result<T, DecodeError>) {
    for tag in 0..=u8::MAX {
        let is_known = !matches!(decode(&[FORMAT, tag]), Err(DecodeError::Unknown(_)));
        assert_eq!(messages.iter().any(|bytes| bytes[1] == tag), is_known, "tag {tag}");
    }
}

#[test]
fn the_header_and_response_of_a_snapshot_match_their_samples() {
    let vote = Vote::new_committed(7, 2);
    let last_membership = StoredMembership::new(Some(log_id(5, 30)), membership());
    let meta = SnapshotMeta { last_log_id: Some(log_id(6, 39)), last_membership };
    let header = encode_snapshot_header(&vote, &meta);
    let response = encode_snapshot_response(&SnapshotResponse { vote });
    assert_eq!(decode_snapshot_header(&header).unwrap(), (vote, meta));
    assert_eq!(decode_snapshot_response(&response).unwrap().vote, vote);
    assert_recorded("snapshot.v1.txt", &[header, response]);
}
