//! Item messages are binary. Each sample is one message, with unprintable bytes escaped.

use super::read_samples;
use crate::idempotency_tokens::{TokenAnswer, TokenPhase, TokenUse};
use crate::messages::items::{
    ChangesAnswer, Destination, ItemAnswer, ItemRequest, decode_answer, decode_request,
    encode_answer_after, encode_request, split_tokens, with_tokens,
};
use crate::refused::Refused;
use crate::throughput_buckets::{Access, Lease, Limit};
use bytes::Bytes;
use meridian_api::fencing::{Hold, Tokens};
use meridian_base::{
    Cause, Change, Hlc, Incarnation, NodeId, Origin, PartitionId, Position, RegionId, TableId,
    Version,
};
use meridian_expression::{Condition, ExpressionKind, Placeholders, Update};
use meridian_model::{AttributeValue, Item, Key, LazyItem, Number, encode_item};
use meridian_partition::read::{Stamp, Stamped};
use meridian_partition::transact::{Blame, Place, Token, TokenRecord, TransactId, TransactRef};
use meridian_partition::vectors::{Cost, Hit, Query, SearchPage, SearchRequest};
use meridian_partition::{
    Action, ChangeRecord, Done, Freeze, Get, GetOutcome, IndexBatch, IndexEntry, IndexRead, Page,
    PageRequest, Refusal, Replacement, Replicated, ReplicatedOutcome, Returns, StrandedOutcome,
    Transact, TransactAnswer, Write, WriteOutcome,
};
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
        Write { returns: returns(true, false, false), ..write(Action::Put(item("a"))) },
        Write { returns: returns(false, true, false), ..write(Action::Update(update())) },
        Write { returns: returns(false, false, true), ..write(Action::UpdateExisting(update())) },
        write(Action::Delete),
        Write { condition: Some(condition()), ..write(Action::Check) },
        write(Action::Replace(Box::new(Replacement {
            item: Some(item("a")),
            version: version(),
            is_of_delete: true,
        }))),
        write(Action::Probe),
    ]
}

fn change(cause: Cause) -> Change {
    let (region, partition) = (RegionId::new(2), PartitionId(16));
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

fn transaction_steps() -> Vec<Transact> {
    let id = TransactId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
    let home = Place { table: TableId(7), partition: PartitionId(16) };
    let head = TransactRef { id, home, began_ms: 60 };
    let record =
        || TokenRecord { token: token(), key: vec![5], version: version(), expires_ms: 99 };
    let writes = || vec![write(Action::Delete)];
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
        index: Some(IndexRead { number: 3, shown: Some(vec!["v".to_owned()]), whole: true }),
        ..scan.clone()
    };
    let (position, image) = (Position(8), Some(Bytes::from(image("a"))));
    let entries = vec![IndexEntry { position, key: vec![5], image, bytes: 12, version: version() }];
    let (source, upto) = (PartitionId(17), Position(9));
    let changes = [Cause::Write, Cause::Ttl, Cause::Replicated].map(change).to_vec();
    let lease = |access, on_demand| Lease { access, limit: Limit { rate: 5, on_demand }, units: 7 };
    let mut requests = vec![
        ItemRequest::Get(Get { key: key() }, true),
        ItemRequest::Page(Box::new(scan), false),
        ItemRequest::Page(Box::new(query), true),
        ItemRequest::Replicate(changes, true, None),
        ItemRequest::IndexBatch(IndexBatch { source, upto, copy: true, entries }),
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
    requests
}

#[test]
fn item_requests_match_their_samples() {
    let to_partition = |request| (Destination::Partition(PartitionId(16)), request);
    let mut sent =
        vec![(Destination::Table(TableId(7)), ItemRequest::Get(Get { key: key() }, false))];
    sent.extend(requests().into_iter().map(to_partition));
    sent.push((Destination::Leader(PartitionId(16), 2), ItemRequest::Changes(Position(1), 3)));
    assert_every_variant!(
        &sent,
        (Destination::Partition(_), _),
        (Destination::Table(_), _),
        (Destination::Leader(..), _)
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
    let get = ItemRequest::Get(Get { key: key() }, false);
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
    let (envelopes, inner) = ([None, trace].map(|trace| Envelope { trace }), &b"\x02inner"[..]);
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
        WriteOutcome::ConditionFailed { old: Some(item("a")), old_bytes: 2 },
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

fn blames() -> [Blame; 3] {
    [
        Blame::ConditionFailed(Some(item("a"))),
        Blame::Refused(Refusal::ItemTooLarge),
        Blame::Conflict,
    ]
}

fn transaction_responses() -> Vec<TransactAnswer> {
    vec![
        TransactAnswer::Done(vec![done()]),
        TransactAnswer::Held(vec![done()], 60),
        TransactAnswer::Blamed(blames().map(Some).into_iter().chain([None]).collect()),
        TransactAnswer::Committed(61),
        TransactAnswer::Aborted,
        TransactAnswer::DoneBefore(true),
        TransactAnswer::DoneBefore(false),
        TransactAnswer::OtherParameters,
        TransactAnswer::Recorded(true),
        TransactAnswer::Recorded(false),
        TransactAnswer::Noted,
        TransactAnswer::Closed { is_finished: true, is_sealed: false },
        TransactAnswer::Records(vec![TokenRecord {
            token: token(),
            key: vec![5],
            version: version(),
            expires_ms: 99,
        }]),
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

fn responses() -> Vec<ItemAnswer> {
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
    let (position, old, transacted_ms) = (Position(9), Some(Bytes::from(image("b"))), Some(71));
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
        overtakes: None,
    };
    let changes = ChangesAnswer { kept_after: Position(4), end: position, records: vec![record] };
    let mut responses = vec![
        ItemAnswer::Get(found.clone()),
        ItemAnswer::Page(page),
        ItemAnswer::Replicate(merge_results()),
        ItemAnswer::Indexed,
        ItemAnswer::Stamped(vec![
            Stamped { found, stamp: Stamp::Version(version), held: true },
            Stamped {
                found: GetOutcome::default(),
                stamp: Stamp::Absent(2, position),
                held: false,
            },
        ]),
        ItemAnswer::Token(TokenAnswer::Free),
        ItemAnswer::Token(TokenAnswer::UnderWay),
        ItemAnswer::Token(TokenAnswer::OtherParameters),
        ItemAnswer::Leased(7),
        ItemAnswer::Changes(changes),
        ItemAnswer::ShardClosed(Some(Position(0))),
        ItemAnswer::ShardClosed(None),
        ItemAnswer::Search(SearchPage {
            hits: [Some(vec![0]), None]
                .map(|item| Hit { cost: Cost(2.0), key: vec![1], item })
                .into(),
            resume: Some(vec![2]),
        }),
    ];
    responses.extend(write_outcomes().into_iter().map(ItemAnswer::Write));
    responses.extend(transaction_responses().into_iter().map(ItemAnswer::Transact));
    responses.extend([Some(b"k".to_vec()), None].map(ItemAnswer::JobsFenced));
    responses
}

fn refusals() -> Vec<Refused> {
    let (target, position) = (RegionId::new(2), Position(9));
    vec![
        Refused::NotLeader { hint: Some(NodeId(3)) },
        Refused::NotLeader { hint: None },
        Refused::Retry,
        Refused::Held(Freeze { epoch: 1, target, position, closed: Hlc(90) }),
        Refused::Elsewhere,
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
        sent.iter().map(|result| encode_answer_after(Vec::new(), result, Position(30))).collect();
    assert_recorded("item-responses.v2.txt", &messages);
    for (bytes, result) in messages.iter().zip(sent) {
        // A freeze never leaves its node: the caller is told to retry.
        let expected = match result {
            Err(Refused::Held(_)) => Err(Refused::Retry),
            other => other,
        };
        let decoded = decode_answer(bytes).unwrap();
        assert_eq!((decoded.position, decoded.answer), (Position(30), expected));
    }
}

#[test]
fn every_item_response_has_a_sample() {
    let responses = responses();
    assert_every_variant!(
        &responses,
        ItemAnswer::Write(WriteOutcome::Done(_)),
        ItemAnswer::Write(WriteOutcome::ConditionFailed { .. }),
        ItemAnswer::Write(WriteOutcome::Conflict),
        ItemAnswer::Write(WriteOutcome::Refused(_)),
        ItemAnswer::Get(_),
        ItemAnswer::Page(_),
        ItemAnswer::Replicate(_),
        ItemAnswer::Indexed,
        ItemAnswer::Transact(_),
        ItemAnswer::Stamped(_),
        ItemAnswer::Token(TokenAnswer::Free),
        ItemAnswer::Token(TokenAnswer::UnderWay),
        ItemAnswer::Token(TokenAnswer::OtherParameters),
        ItemAnswer::Leased(_),
        ItemAnswer::Changes(_),
        ItemAnswer::ShardClosed(_),
        ItemAnswer::JobsFenced(_),
        ItemAnswer::Search(_),
    );
    let stamps = select!(responses, ItemAnswer::Stamped(list) => list).flatten();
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
        TransactAnswer::Done(_),
        TransactAnswer::Held(..),
        TransactAnswer::Blamed(_),
        TransactAnswer::Committed(_),
        TransactAnswer::Aborted,
        TransactAnswer::DoneBefore(_),
        TransactAnswer::OtherParameters,
        TransactAnswer::Recorded(_),
        TransactAnswer::Noted,
        TransactAnswer::Records(_),
        TransactAnswer::Closed { .. },
    );
}

#[test]
fn every_refusal_has_a_sample() {
    assert_every_variant!(
        refusals(),
        Refused::NotLeader { .. },
        Refused::Retry,
        Refused::Held(_),
        Refused::Elsewhere,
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
    assert_every_variant!(blames(), Blame::ConditionFailed(_), Blame::Refused(_), Blame::Conflict);
}
