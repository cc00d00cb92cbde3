//! Item messages are binary. Each sample is one message, with unprintable bytes escaped.

use super::read_samples;
use crate::idempotency_tokens::{TokenPhase, TokenResponse, TokenUse};
use crate::messages::items::{
    ChangesResponse, Destination, ItemRequest, ItemResponse, append_response, decode_request,
    decode_response, encode_request, split_tokens, with_tokens,
};
use crate::refused::Refused;
use crate::throughput_buckets::{Access, Lease, Limit};
use bytes::Bytes;
use meridian_api::backend::Consistency;
use meridian_base::{
    Cause, Change, Hlc, Incarnation, NodeId, Origin, PartitionId, Position, RegionId, TableId,
    Version,
};
use meridian_expression::{Condition, ExpressionKind, Placeholders, Update};
use meridian_model::{AttributeValue, Item, Key, LazyItem, Number, encode_item};
use meridian_partition::read::{Stamp, StampedItem};
use meridian_partition::transact::{
    CancellationCause, Decision, DecisionRecord, Participant, Placement, Token, TokenRecord,
    TransactId, TransactRef,
};
use meridian_partition::vectors::{Cost, Hit, Query, SearchPage, SearchRequest};
use meridian_partition::{
    Action, ChangeRecord, Done, Freeze, Get, GetOutcome, IndexBatch, IndexEntry, IndexRead, Page,
    PageRequest, Refusal, Replacement, Replicated, ReplicatedOutcome, Returns, StrandedOutcome,
    Transact, TransactResponse, Write, WriteOutcome,
};
use meridian_routing::fencing::{Hold, Tokens};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// Selects the contents of one variant.
macro_rules! select {
    ($values:expr, $pattern:pat => $inner:expr) => {
        $values.iter().filter_map(|value| match value {
            $pattern => Some($inner),
            _ => None,
        })
    };
}

fn assert_recorded(file: &str, messages: &[Vec<u8>]) {
    let lines: String =
        messages.iter().map(|bytes| format!("{}\n", bytes.escape_ascii())).collect();
    assert!(read_samples(file) == lines, "{file} differs; the messages are now:\n{lines}");
}

fn text(value: &str) -> AttributeValue {
    AttributeValue::S(value.to_owned())
}

fn key() -> Key {
    Key { partition: text("k"), sort: Some(AttributeValue::N(Number::parse("12.5").unwrap())) }
}

fn item(value: &str) -> Item {
    Item::from([("v".to_owned(), text(value))])
}

fn image(value: &str) -> Vec<u8> {
    let mut image = Vec::new();
    encode_item(&item(value), &mut image);
    image
}

fn version() -> Version {
    Version { hlc: Hlc(90), region: RegionId::new(2) }
}

fn token() -> Token {
    Token { token: "token".to_owned(), fingerprint: 33 }
}

fn placeholders() -> Placeholders {
    let names = BTreeMap::from([("#n".to_owned(), "v".to_owned())]);
    Placeholders::new(Some(names), Some(BTreeMap::from([(":v".to_owned(), text("x"))]))).unwrap()
}

fn condition() -> Condition {
    Condition::parse(ExpressionKind::Condition, "#n = :v", &mut placeholders()).unwrap()
}

fn write(action: Action) -> Write {
    Write { key: key(), action, condition: None, returns: Returns::default() }
}

fn writes() -> Vec<Write> {
    let update = || Update::parse("SET #n = :v", &mut placeholders()).unwrap();
    let returns = |old, new, old_on_failure| Returns { old, new, old_on_failure };
    vec![
        Write { returns: returns(true, false, false), ..write(Action::Put(item("a").into())) },
        Write { returns: returns(false, true, false), ..write(Action::Update(update())) },
        Write { returns: returns(false, false, true), ..write(Action::UpdateExisting(update())) },
        write(Action::Delete),
        Write { condition: Some(condition()), ..write(Action::Check) },
        write(Action::Replace(Box::new(Replacement {
            item: Some(item("a")),
            version: version(),
            replaces_delete: true,
        }))),
        write(Action::Probe),
    ]
}

fn change(cause: Cause) -> Change {
    let region = RegionId::new(2);
    let partition = PartitionId(16);
    Change {
        key: b"key".to_vec(),
        image: (cause != Cause::Ttl).then(|| Bytes::from(image("a"))),
        version: version(),
        base: [Version { hlc: Hlc(80), region: RegionId::new(1) }].into_iter().collect(),
        origin: Origin { region, partition, incarnation: Incarnation(3), position: Position(9) },
        cause,
        commit_ms: 70,
    }
}

fn decisions() -> Vec<DecisionRecord> {
    let id = TransactId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
    let decision = Decision { committed: true, at_ms: 61, token: None, participants: Vec::new() };
    vec![DecisionRecord { id, decision }]
}

fn transaction_steps() -> Vec<Transact> {
    let id = TransactId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
    let home = Participant { table: TableId(7), partition: PartitionId(16) };
    let head = TransactRef { id, home, began_ms: 60 };
    let record =
        || TokenRecord { token: token(), key: vec![5], version: version(), expires_ms: 99 };
    let writes = || vec![write(Action::Delete)];
    let placement = Placement { since_ms: 60, round: 2, is_shared: true };
    vec![
        Transact::Single(head, Some(token()), writes()),
        Transact::Prepare(head, writes()),
        Transact::Commit(head, None, vec![home], 61),
        Transact::Abort(head),
        Transact::Resolve(id, Some(62)),
        Transact::Resolve(id, None),
        Transact::Finish(id),
        Transact::Forget(vec![id]),
        Transact::SingleRecorded(head, token(), writes()),
        Transact::PrepareRecorded(head, token(), writes()),
        Transact::StoreTokenRecords(vec![record()]),
        Transact::DropTokenRecords(vec![(Position(9), record())]),
        Transact::Recall(token(), vec![vec![5]]),
        Transact::Close,
        Transact::ListTokenRecords(None),
        Transact::ListTokenRecords(Some(record())),
        Transact::Claim(id, token()),
        Transact::Release(id),
        Transact::PrepareShared(head, placement, Some(token()), writes()),
        Transact::Place(placement),
        Transact::ListDecisions(Some(id)),
        Transact::StoreDecisions(decisions()),
    ]
}

fn requests() -> Vec<ItemRequest> {
    let scan = PageRequest {
        start: Bound::Included(vec![1]),
        end: Bound::Unbounded,
        reverse: false,
        limit: None,
        bytes_max: 1024,
        filter: None,
        count_only: true,
        index: None,
        vectors: Default::default(),
    };
    let query = PageRequest {
        end: Bound::Excluded(vec![2]),
        reverse: true,
        limit: Some(10),
        filter: Some(condition()),
        count_only: false,
        index: Some(IndexRead { number: 3, projection: Some(vec!["v".to_owned()]), whole: true }),
        ..scan.clone()
    };
    let position = Position(8);
    let image = Some(Bytes::from(image("a")));
    let entries = vec![IndexEntry { position, key: vec![5], image, bytes: 12, version: version() }];
    let source = PartitionId(17);
    let upto = Position(9);
    let changes = [Cause::Write, Cause::Ttl, Cause::Replicated].map(change).to_vec();
    let lease = |access, on_demand| Lease { access, limit: Limit { rate: 5, on_demand }, units: 7 };
    let mut requests = vec![
        ItemRequest::Get(Get { key: key() }, Consistency::Strong),
        ItemRequest::Page(Box::new(scan), Consistency::Eventual),
        ItemRequest::Page(Box::new(query), Consistency::Strong),
        ItemRequest::Replicate(changes, true, None),
        ItemRequest::IndexBatch(IndexBatch { source, upto, is_backfill: true, entries }),
        ItemRequest::Stamped(vec![key(), Key { partition: text("k"), sort: None }]),
        ItemRequest::Changes(Position(9), 100),
        ItemRequest::CloseShard(9),
        ItemRequest::Search(Box::new(SearchRequest {
            range: meridian_model::KeyRange { start: vec![1], end: Some(vec![2]) },
            query: Query::new(meridian_model::DistanceFunction::Cosine, vec![1.5]).unwrap(),
            top_k: 10,
            is_exact: true,
            is_resumed: false,
            inline_filters: vec!["f".to_owned()],
            condition: None,
            attributes: vec!["a".to_owned()],
        })),
        ItemRequest::Lease(lease(Access::Read, true)),
        ItemRequest::Lease(lease(Access::Write, false)),
    ];
    for phase in [TokenPhase::Begins, TokenPhase::Done, TokenPhase::Failed] {
        requests.push(ItemRequest::Token(TokenUse { token: token(), phase }));
    }
    requests.extend(writes().into_iter().map(Arc::new).map(ItemRequest::Write));
    requests.extend(transaction_steps().into_iter().map(Box::new).map(ItemRequest::Transact));
    let fence = meridian_base::JobToken { region: meridian_base::RegionId::from_u32(2), number: 9 };
    requests.push(ItemRequest::FenceJobs(fence, b"k".to_vec()));
    requests.push(ItemRequest::KeepTombstones);
    requests
}

#[test]
fn item_requests_match_their_samples() {
    let to_partition = |request| (Destination::Partition(PartitionId(16)), request);
    let mut sent = vec![(
        Destination::Table(TableId(7)),
        ItemRequest::Get(Get { key: key() }, Consistency::Eventual),
    )];
    sent.extend(requests().into_iter().map(to_partition));
    sent.push((Destination::Leader(PartitionId(16), 2), ItemRequest::Changes(Position(1), 3)));
    sent.push((Destination::Relayed(TableId(7), PartitionId(16)), ItemRequest::CloseShard(9)));
    assert_every_variant!(
        &sent,
        (Destination::Partition(_), _),
        (Destination::Table(_), _),
        (Destination::Leader(..), _),
        (Destination::Relayed(..), _)
    );
    let messages: Vec<_> = sent.iter().map(|(to, request)| encode_request(*to, request)).collect();
    assert_recorded("item-requests.v2.txt", &messages);
    for (bytes, expected) in messages.iter().zip(sent) {
        assert_eq!(decode_request(bytes), Ok(expected));
    }
}

#[test]
fn a_probe_is_fenced_and_needs_disk_space_like_a_put() {
    let probe = ItemRequest::Write(Arc::new(write(Action::Probe)));
    assert!(probe.is_client_write() && probe.needs_disk_space() && !probe.only_deletes());
}

#[test]
fn fencing_tokens_match_their_sample() {
    let tokens: Tokens = "eu-west-1=3,us-east-1=7".parse().unwrap();
    let get = ItemRequest::Get(Get { key: key() }, Consistency::Eventual);
    let request = encode_request(Destination::Table(TableId(7)), &get);
    let message = with_tokens(&tokens, &request);
    assert_recorded("item-requests.v3.txt", std::slice::from_ref(&message));
    assert_eq!(split_tokens(&message), Ok((Some(tokens), request.as_slice())));
    assert_eq!(split_tokens(&request), Ok((None, request.as_slice())));
}

#[test]
fn timing_envelopes_match_their_samples() {
    use crate::messages::timing::{Envelope, encode_phases, split_phases};
    let trace = "00-0123456789abcdef0123456789abcdef-00000000000000ff-01".parse().ok();
    let [queued, forwarded, raft, disk] = [1, 2, 3, 4].map(std::time::Duration::from_micros);
    let phases = meridian_api::timing::Phases { queued, forwarded, raft, disk };
    let envelopes = [None, trace].map(|trace| Envelope { trace });
    let inner = &b"\x02inner"[..];
    let [plain, traced] = envelopes.map(|envelope| envelope.wrap(inner));
    let response = [&encode_phases(phases), inner].concat();
    assert_eq!(Envelope::split(&plain), Ok((Some(envelopes[0]), inner)));
    assert_eq!(Envelope::split(&traced), Ok((Some(envelopes[1]), inner)));
    assert_eq!(Envelope::split(inner), Ok((None, inner)));
    assert_eq!(split_phases(&response), Ok((phases, inner)));
    assert_eq!(split_phases(inner), Ok((Default::default(), inner)));
    assert_recorded("item-timing.v4.txt", &[plain, traced, response]);
}

#[test]
fn every_item_request_has_a_sample() {
    assert_every_variant!(
        requests(),
        ItemRequest::Write(_),
        ItemRequest::Get(..),
        ItemRequest::Page(..),
        ItemRequest::Replicate(..),
        ItemRequest::IndexBatch(_),
        ItemRequest::Transact(_),
        ItemRequest::Stamped(_),
        ItemRequest::Changes(..),
        ItemRequest::CloseShard(_),
        ItemRequest::FenceJobs(..),
        ItemRequest::KeepTombstones,
        ItemRequest::Search(_),
        ItemRequest::Token(TokenUse { phase: TokenPhase::Begins, .. }),
        ItemRequest::Token(TokenUse { phase: TokenPhase::Done, .. }),
        ItemRequest::Token(TokenUse { phase: TokenPhase::Failed, .. }),
        ItemRequest::Lease(Lease { access: Access::Read, .. }),
        ItemRequest::Lease(Lease { access: Access::Write, .. }),
    );
    let requests = requests();
    let changes = select!(requests, ItemRequest::Replicate(changes, ..) => changes).flatten();
    assert_every_variant!(changes.map(|c| c.cause), Cause::Write, Cause::Ttl, Cause::Replicated);
    assert_every_variant!(
        writes().into_iter().map(|write| write.action),
        Action::Put(_),
        Action::Update(_),
        Action::UpdateExisting(_),
        Action::Delete,
        Action::Check,
        Action::Replace(_),
        Action::Probe,
    );
    assert_every_variant!(
        transaction_steps(),
        Transact::Single(..),
        Transact::Prepare(..),
        Transact::Commit(..),
        Transact::Abort(_),
        Transact::Resolve(..),
        Transact::Finish(_),
        Transact::Forget(_),
        Transact::SingleRecorded(..),
        Transact::PrepareRecorded(..),
        Transact::StoreTokenRecords(_),
        Transact::DropTokenRecords(_),
        Transact::Recall(..),
        Transact::Close,
        Transact::ListTokenRecords(_),
        Transact::Claim(..),
        Transact::Release(_),
        Transact::PrepareShared(..),
        Transact::Place(_),
        Transact::ListDecisions(_),
        Transact::StoreDecisions(_),
    );
}

fn done() -> Done {
    Done {
        old: Some(item("a")),
        new: Some(item("b")),
        old_bytes: 2,
        new_bytes: 3,
        local_units: vec![4],
        global_units: vec![(TableId(9), 5)],
    }
}

fn write_outcomes() -> Vec<WriteOutcome> {
    vec![
        WriteOutcome::Done(done()),
        WriteOutcome::ConditionFailed { old: Some(LazyItem::encoded(&item("a"))), old_bytes: 2 },
        WriteOutcome::Conflict,
        WriteOutcome::Refused(Refusal::ItemTooLarge),
        WriteOutcome::Refused(Refusal::UpdatedItemTooLarge),
        WriteOutcome::Refused(Refusal::KeyUpdated("p".to_owned())),
        WriteOutcome::Refused(Refusal::IndexKeyType),
        WriteOutcome::Refused(Refusal::IndexKeyEmpty("string")),
        WriteOutcome::Refused(Refusal::IndexKeyEmpty("binary")),
        WriteOutcome::Refused(Refusal::IndexKeyTooLong),
        WriteOutcome::Refused(Refusal::Expression("wrong type".to_owned())),
    ]
}

fn blames() -> [CancellationCause; 3] {
    [
        CancellationCause::ConditionFailed(Some(LazyItem::encoded(&item("a")))),
        CancellationCause::Refused(Refusal::ItemTooLarge),
        CancellationCause::Conflict,
    ]
}

fn transaction_responses() -> Vec<TransactResponse> {
    vec![
        TransactResponse::Done(vec![done()]),
        TransactResponse::Prepared(vec![done()], 60),
        TransactResponse::Cancelled(blames().map(Some).into_iter().chain([None]).collect()),
        TransactResponse::Committed(61),
        TransactResponse::Aborted,
        TransactResponse::AlreadyCommitted { is_resolved: true },
        TransactResponse::AlreadyCommitted { is_resolved: false },
        TransactResponse::ParameterMismatch,
        TransactResponse::EarlierAttempt { has_all_writes: true },
        TransactResponse::EarlierAttempt { has_all_writes: false },
        TransactResponse::Acknowledged,
        TransactResponse::Closed { is_finished: true, is_sealed: false },
        TransactResponse::Records(vec![TokenRecord {
            token: token(),
            key: vec![5],
            version: version(),
            expires_ms: 99,
        }]),
        TransactResponse::Decisions(decisions()),
    ]
}

fn merge_results() -> Vec<Replicated> {
    let result = |outcome, conflict, stranded| Replicated { outcome, conflict, stranded };
    vec![
        result(ReplicatedOutcome::Applied, true, Some(StrandedOutcome::Merged)),
        result(ReplicatedOutcome::Stale, true, Some(StrandedOutcome::Overwritten)),
        result(ReplicatedOutcome::Same, false, Some(StrandedOutcome::Present)),
        result(ReplicatedOutcome::Diverged, false, None),
        result(ReplicatedOutcome::Parked, false, None),
        result(ReplicatedOutcome::Refused, false, None),
    ]
}

fn responses() -> Vec<ItemResponse> {
    let found = GetOutcome { item: Some(LazyItem::Encoded(image("a"))), bytes: 2 };
    let items = vec![LazyItem::Encoded(image("a"))];
    let page = Page {
        items,
        scanned: 3,
        count: 1,
        bytes: 40,
        fetched: 5,
        resume: Some(vec![6]),
        vector_adjustment: 0,
    };
    let Change { key, image: new, version, base, origin, cause, commit_ms } = change(Cause::Write);
    let position = Position(9);
    let old = Some(Bytes::from(image("b")));
    let transacted_ms = Some(71);
    let record = ChangeRecord {
        position,
        key,
        old,
        new,
        version,
        base,
        origin,
        cause,
        commit_ms,
        transacted_ms,
        older_reserved_version: None,
    };
    let changes = ChangesResponse { kept_after: Position(4), end: position, records: vec![record] };
    let mut responses = vec![
        ItemResponse::Get(found.clone()),
        ItemResponse::Page(page),
        ItemResponse::Replicate(merge_results()),
        ItemResponse::Indexed,
        ItemResponse::Stamped(vec![
            StampedItem { found, stamp: Stamp::Version(version), held: true },
            StampedItem {
                found: GetOutcome::default(),
                stamp: Stamp::Absent(2, position),
                held: false,
            },
        ]),
        ItemResponse::Token(TokenResponse::Free),
        ItemResponse::Token(TokenResponse::InProgress),
        ItemResponse::Token(TokenResponse::ParameterMismatch),
        ItemResponse::Leased(7),
        ItemResponse::Changes(changes),
        ItemResponse::ShardClosed(Some(Position(0))),
        ItemResponse::ShardClosed(None),
        ItemResponse::Search(SearchPage {
            hits: [Some(vec![0]), None]
                .map(|item| Hit { cost: Cost(2.0), key: vec![1], item })
                .into(),
            resume: Some(vec![2]),
        }),
    ];
    responses.extend(write_outcomes().into_iter().map(ItemResponse::Write));
    responses.extend(transaction_responses().into_iter().map(ItemResponse::Transact));
    responses.extend([Some(b"k".to_vec()), None].map(ItemResponse::JobsFenced));
    responses.push(ItemResponse::TombstonesKept);
    responses
}

fn refusals() -> Vec<Refused> {
    let target = RegionId::new(2);
    let position = Position(9);
    vec![
        Refused::NotLeader { hint: Some(NodeId(3)) },
        Refused::NotLeader { hint: None },
        Refused::Retry,
        Refused::Frozen(Freeze { epoch: 1, target, position, closed: Hlc(90) }),
        Refused::WrongPartition,
        Refused::ShortOfDisk,
        Refused::Unknown,
        Refused::Broken("damaged".to_owned()),
        Refused::RpoLimit,
        Refused::NoQuorum,
        Refused::Moving(Hold::Fence),
        Refused::Moving(Hold::Drain),
        Refused::Moving(Hold::Table),
        Refused::Overloaded,
    ]
}

#[test]
fn item_responses_match_their_samples() {
    let sent: Vec<_> =
        refusals().into_iter().map(Err).chain(responses().into_iter().map(Ok)).collect();
    let messages: Vec<_> =
        sent.iter().map(|result| append_response(Vec::new(), result, Position(30))).collect();
    assert_recorded("item-responses.v2.txt", &messages);
    for (bytes, result) in messages.iter().zip(sent) {
        // A freeze never leaves its node: the caller is told to retry.
        let expected = match result {
            Err(Refused::Frozen(_)) => Err(Refused::Retry),
            other => other,
        };
        let decoded = decode_response(bytes).unwrap();
        assert_eq!((decoded.position, decoded.response), (Position(30), expected));
    }
}

#[test]
fn every_item_response_has_a_sample() {
    let responses = responses();
    assert_every_variant!(
        &responses,
        ItemResponse::Write(WriteOutcome::Done(_)),
        ItemResponse::Write(WriteOutcome::ConditionFailed { .. }),
        ItemResponse::Write(WriteOutcome::Conflict),
        ItemResponse::Write(WriteOutcome::Refused(_)),
        ItemResponse::Get(_),
        ItemResponse::Page(_),
        ItemResponse::Replicate(_),
        ItemResponse::Indexed,
        ItemResponse::Transact(_),
        ItemResponse::Stamped(_),
        ItemResponse::Token(TokenResponse::Free),
        ItemResponse::Token(TokenResponse::InProgress),
        ItemResponse::Token(TokenResponse::ParameterMismatch),
        ItemResponse::Leased(_),
        ItemResponse::Changes(_),
        ItemResponse::ShardClosed(_),
        ItemResponse::JobsFenced(_),
        ItemResponse::TombstonesKept,
        ItemResponse::Search(_),
    );
    let stamps = select!(responses, ItemResponse::Stamped(list) => list).flatten();
    assert_every_variant!(
        stamps.map(|stamped| &stamped.stamp),
        Stamp::Version(_),
        Stamp::Absent(..)
    );
    assert_every_variant!(
        merge_results().into_iter().map(|result| result.outcome),
        ReplicatedOutcome::Applied,
        ReplicatedOutcome::Stale,
        ReplicatedOutcome::Same,
        ReplicatedOutcome::Diverged,
        ReplicatedOutcome::Parked,
        ReplicatedOutcome::Refused,
    );
    assert_every_variant!(
        merge_results().into_iter().filter_map(|result| result.stranded),
        StrandedOutcome::Merged,
        StrandedOutcome::Overwritten,
        StrandedOutcome::Present,
    );
    assert_every_variant!(
        transaction_responses(),
        TransactResponse::Done(_),
        TransactResponse::Prepared(..),
        TransactResponse::Cancelled(_),
        TransactResponse::Committed(_),
        TransactResponse::Aborted,
        TransactResponse::AlreadyCommitted { .. },
        TransactResponse::ParameterMismatch,
        TransactResponse::EarlierAttempt { .. },
        TransactResponse::Acknowledged,
        TransactResponse::Records(_),
        TransactResponse::Decisions(_),
        TransactResponse::Closed { .. },
    );
}

#[test]
fn every_refusal_has_a_sample() {
    assert_every_variant!(
        refusals(),
        Refused::NotLeader { .. },
        Refused::Retry,
        Refused::Frozen(_),
        Refused::WrongPartition,
        Refused::ShortOfDisk,
        Refused::Unknown,
        Refused::Broken(_),
        Refused::RpoLimit,
        Refused::NoQuorum,
        Refused::Moving(Hold::Fence),
        Refused::Moving(Hold::Drain),
        Refused::Moving(Hold::Table),
        Refused::Overloaded,
    );
    let outcomes = write_outcomes();
    assert_every_variant!(
        select!(outcomes, WriteOutcome::Refused(refusal) => refusal),
        Refusal::ItemTooLarge,
        Refusal::UpdatedItemTooLarge,
        Refusal::KeyUpdated(_),
        Refusal::IndexKeyType,
        Refusal::IndexKeyEmpty(_),
        Refusal::IndexKeyTooLong,
        // These share a tag.
        Refusal::Expression(_) | Refusal::OperandType,
    );
    assert_every_variant!(
        blames(),
        CancellationCause::ConditionFailed(_),
        CancellationCause::Refused(_),
        CancellationCause::Conflict
    );
}
