//! The encoding of transaction messages and stored transaction state.
//!
//! # Invariants
//!
//! - Tags are never reused; stored forms begin with a format and a CRC-32.
//!
//! Tested by `transact/tests.rs`.

mod stored;

use super::{
    CancellationCause, Decision, DecisionRecord, Participant, Placement, Token, TokenRecord,
    Transact, TransactId, TransactRef, TransactResponse,
};
use crate::record::{begin_record, finish_record, open_record, read_flag};
use crate::request::{Done, Write, WriteOutcome};
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint, put_version};
use meridian_base::{PartitionId, Position, TableId};

const FORMAT: u8 = 2;
const TOKEN_RECORD_FORMAT: u8 = 1;

/// The tags of a transaction's steps.
mod request_tag {
    pub const SINGLE: u8 = 0;
    pub const PREPARE: u8 = 1;
    pub const COMMIT: u8 = 2;
    pub const ABORT: u8 = 3;
    pub const RESOLVE: u8 = 4;
    pub const FINISH: u8 = 5;
    pub const FORGET: u8 = 6;
    pub const SINGLE_RECORDED: u8 = 7;
    pub const PREPARE_RECORDED: u8 = 8;
    pub const STORE_TOKEN_RECORDS: u8 = 9;
    pub const DROP_TOKEN_RECORDS: u8 = 10;
    pub const RECALL: u8 = 11;
    pub const CLOSE: u8 = 12;
    pub const LIST_TOKEN_RECORDS: u8 = 13;
    pub const CLAIM: u8 = 14;
    pub const RELEASE: u8 = 15;
    pub const PREPARE_SHARED: u8 = 16;
    pub const PLACE: u8 = 17;
    pub const LIST_DECISIONS: u8 = 18;
    pub const STORE_DECISIONS: u8 = 19;
}

/// The tags of the responses to those steps.
mod response_tag {
    pub const DONE: u8 = 0;
    pub const CANCELLED: u8 = 1;
    pub const COMMITTED: u8 = 2;
    pub const ABORTED: u8 = 3;
    pub const ALREADY_COMMITTED: u8 = 4;
    pub const PARAMETER_MISMATCH: u8 = 5;
    pub const ACKNOWLEDGED: u8 = 6;
    pub const PREPARED: u8 = 7;
    pub const EARLIER_ATTEMPT: u8 = 8;
    pub const RECORDS: u8 = 9;
    pub const CLOSED: u8 = 10;
    pub const DECISIONS: u8 = 11;
}

pub(crate) fn put_id(out: &mut Vec<u8>, id: TransactId) {
    out.extend_from_slice(&id.0.to_be_bytes());
}

pub(crate) fn read_id(reader: &mut Reader<'_>) -> Result<TransactId, DecodeError> {
    let bytes = reader.take(16)?;
    let bytes: [u8; 16] = bytes.try_into().map_err(|_| DecodeError::Short)?;
    Ok(TransactId(u128::from_be_bytes(bytes)))
}

fn put_participant(out: &mut Vec<u8>, participant: Participant) {
    put_varint(out, participant.table.0);
    put_varint(out, participant.partition.0);
}

fn read_participant(reader: &mut Reader<'_>) -> Result<Participant, DecodeError> {
    Ok(Participant { table: TableId(reader.varint()?), partition: PartitionId(reader.varint()?) })
}

fn put_transaction_ref(out: &mut Vec<u8>, transaction: TransactRef) {
    put_id(out, transaction.id);
    put_participant(out, transaction.home);
    put_varint(out, transaction.began_ms);
}

fn read_transaction_ref(reader: &mut Reader<'_>) -> Result<TransactRef, DecodeError> {
    Ok(TransactRef {
        id: read_id(reader)?,
        home: read_participant(reader)?,
        began_ms: reader.varint()?,
    })
}

fn put_token(out: &mut Vec<u8>, token: Option<&Token>) {
    match token {
        None => out.push(0),
        Some(token) => {
            out.push(1);
            token.put(out);
        }
    }
}

fn read_token(reader: &mut Reader<'_>) -> Result<Option<Token>, DecodeError> {
    read_flag(reader)?.then(|| Token::read(reader)).transpose()
}

impl Token {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.token.as_bytes());
        put_varint(out, self.fingerprint);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Token { token: reader.str()?.to_owned(), fingerprint: reader.varint()? })
    }
}

impl TokenRecord {
    /// The stored form.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = begin_record(80 + self.key.len());
        self.put(&mut body);
        finish_record(TOKEN_RECORD_FORMAT, body)
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_record(TOKEN_RECORD_FORMAT, bytes)?;
        let record = TokenRecord::read(&mut reader)?;
        reader.end()?;
        Ok(record)
    }

    /// Appends the form that commands and messages contain.
    pub fn put(&self, out: &mut Vec<u8>) {
        self.token.put(out);
        put_bytes(out, &self.key);
        put_version(out, self.version);
        put_varint(out, self.expires_ms);
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(TokenRecord {
            token: Token::read(reader)?,
            key: reader.bytes()?.to_vec(),
            version: reader.version()?,
            expires_ms: reader.varint()?,
        })
    }
}

fn put_list<T>(out: &mut Vec<u8>, list: &[T], mut put: impl FnMut(&mut Vec<u8>, &T)) {
    put_varint(out, list.len() as u64);
    list.iter().for_each(|element| put(out, element));
}

/// Reads a count and that many elements. The list is not preallocated, because the count may be corrupt.
fn read_list<T>(
    reader: &mut Reader<'_>,
    mut read: impl FnMut(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.length_prefix()?;
    let mut list = Vec::new();
    for _ in 0..count {
        list.push(read(reader)?);
    }
    Ok(list)
}

fn put_writes(out: &mut Vec<u8>, writes: &[Write]) {
    put_list(out, writes, |out, write| put_bytes(out, &write.encode()));
}

fn read_writes(reader: &mut Reader<'_>) -> Result<Vec<Write>, DecodeError> {
    read_list(reader, |reader| Write::decode(reader.bytes()?))
}

fn put_decisions(out: &mut Vec<u8>, records: &[DecisionRecord]) {
    put_list(out, records, |out, record| {
        put_id(out, record.id);
        record.decision.put(out);
    });
}

fn read_decisions(reader: &mut Reader<'_>) -> Result<Vec<DecisionRecord>, DecodeError> {
    read_list(reader, |reader| {
        Ok(DecisionRecord { id: read_id(reader)?, decision: Decision::read(reader)? })
    })
}

impl Transact {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        match self {
            Transact::Single(transaction, token, writes) => {
                out.push(request_tag::SINGLE);
                put_transaction_ref(&mut out, *transaction);
                put_token(&mut out, token.as_ref());
                put_writes(&mut out, writes);
            }
            Transact::Prepare(transaction, writes) => {
                out.push(request_tag::PREPARE);
                put_transaction_ref(&mut out, *transaction);
                put_writes(&mut out, writes);
            }
            Transact::Commit(transaction, token, participants, prepared_ms) => {
                out.push(request_tag::COMMIT);
                put_transaction_ref(&mut out, *transaction);
                put_token(&mut out, token.as_ref());
                put_list(&mut out, participants, |out, participant| {
                    put_participant(out, *participant)
                });
                put_varint(&mut out, *prepared_ms);
            }
            Transact::Abort(transaction) => {
                out.push(request_tag::ABORT);
                put_transaction_ref(&mut out, *transaction);
            }
            Transact::Resolve(id, committed_ms) => {
                out.push(request_tag::RESOLVE);
                put_id(&mut out, *id);
                out.push(u8::from(committed_ms.is_some()));
                if let Some(ms) = committed_ms {
                    put_varint(&mut out, *ms);
                }
            }
            Transact::Finish(id) => {
                out.push(request_tag::FINISH);
                put_id(&mut out, *id);
            }
            Transact::Forget(ids) => {
                out.push(request_tag::FORGET);
                put_list(&mut out, ids, |out, id| put_id(out, *id));
            }
            Transact::SingleRecorded(transaction, token, writes)
            | Transact::PrepareRecorded(transaction, token, writes) => {
                out.push(if matches!(self, Transact::SingleRecorded(..)) {
                    request_tag::SINGLE_RECORDED
                } else {
                    request_tag::PREPARE_RECORDED
                });
                put_transaction_ref(&mut out, *transaction);
                token.put(&mut out);
                put_writes(&mut out, writes);
            }
            Transact::StoreTokenRecords(records) => {
                out.push(request_tag::STORE_TOKEN_RECORDS);
                put_list(&mut out, records, |out, record| record.put(out));
            }
            Transact::Close => out.push(request_tag::CLOSE),
            Transact::Claim(id, token) => {
                out.push(request_tag::CLAIM);
                put_id(&mut out, *id);
                token.put(&mut out);
            }
            Transact::Release(id) => {
                out.push(request_tag::RELEASE);
                put_id(&mut out, *id);
            }
            Transact::PrepareShared(transaction, placement, token, writes) => {
                out.push(request_tag::PREPARE_SHARED);
                put_transaction_ref(&mut out, *transaction);
                placement.encode(&mut out);
                put_token(&mut out, token.as_ref());
                put_writes(&mut out, writes);
            }
            Transact::Place(placement) => {
                out.push(request_tag::PLACE);
                placement.encode(&mut out);
            }
            Transact::ListDecisions(after) => {
                out.extend([request_tag::LIST_DECISIONS, u8::from(after.is_some())]);
                if let Some(id) = after {
                    put_id(&mut out, *id);
                }
            }
            Transact::StoreDecisions(records) => {
                out.push(request_tag::STORE_DECISIONS);
                put_decisions(&mut out, records);
            }
            Transact::ListTokenRecords(after) => {
                out.extend([request_tag::LIST_TOKEN_RECORDS, u8::from(after.is_some())]);
                if let Some(record) = after {
                    record.put(&mut out);
                }
            }
            Transact::Recall(token, keys) => {
                out.push(request_tag::RECALL);
                token.put(&mut out);
                put_list(&mut out, keys, |out, key| put_bytes(out, key));
            }
            Transact::DropTokenRecords(entries) => {
                out.push(request_tag::DROP_TOKEN_RECORDS);
                put_list(&mut out, entries, |out, (position, record)| {
                    put_varint(out, position.0);
                    record.put(out);
                });
            }
        }
        out
    }

    /// Decodes the result of [`Transact::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let reader = &mut reader;
        if reader.u8()? != FORMAT {
            return Err(DecodeError::Unknown("transaction format"));
        }
        let request = match reader.u8()? {
            request_tag::SINGLE => Transact::Single(
                read_transaction_ref(reader)?,
                read_token(reader)?,
                read_writes(reader)?,
            ),
            request_tag::PREPARE => {
                Transact::Prepare(read_transaction_ref(reader)?, read_writes(reader)?)
            }
            request_tag::COMMIT => Transact::Commit(
                read_transaction_ref(reader)?,
                read_token(reader)?,
                read_list(reader, read_participant)?,
                reader.varint()?,
            ),
            request_tag::ABORT => Transact::Abort(read_transaction_ref(reader)?),
            request_tag::RESOLVE => {
                let id = read_id(reader)?;
                let committed = read_flag(reader)?;
                Transact::Resolve(id, if committed { Some(reader.varint()?) } else { None })
            }
            request_tag::FINISH => Transact::Finish(read_id(reader)?),
            request_tag::FORGET => Transact::Forget(read_list(reader, read_id)?),
            request_tag::SINGLE_RECORDED => Transact::SingleRecorded(
                read_transaction_ref(reader)?,
                Token::read(reader)?,
                read_writes(reader)?,
            ),
            request_tag::PREPARE_RECORDED => Transact::PrepareRecorded(
                read_transaction_ref(reader)?,
                Token::read(reader)?,
                read_writes(reader)?,
            ),
            request_tag::STORE_TOKEN_RECORDS => {
                Transact::StoreTokenRecords(read_list(reader, TokenRecord::read)?)
            }
            request_tag::DROP_TOKEN_RECORDS => {
                Transact::DropTokenRecords(read_list(reader, |reader| {
                    Ok((Position(reader.varint()?), TokenRecord::read(reader)?))
                })?)
            }
            request_tag::RECALL => Transact::Recall(
                Token::read(reader)?,
                read_list(reader, |reader| Ok(reader.bytes()?.to_vec()))?,
            ),
            request_tag::CLOSE => Transact::Close,
            request_tag::LIST_TOKEN_RECORDS => Transact::ListTokenRecords(
                read_flag(reader)?.then(|| TokenRecord::read(reader)).transpose()?,
            ),
            request_tag::CLAIM => Transact::Claim(read_id(reader)?, Token::read(reader)?),
            request_tag::RELEASE => Transact::Release(read_id(reader)?),
            request_tag::PREPARE_SHARED => Transact::PrepareShared(
                read_transaction_ref(reader)?,
                Placement::decode(reader)?,
                read_token(reader)?,
                read_writes(reader)?,
            ),
            request_tag::PLACE => Transact::Place(Placement::decode(reader)?),
            request_tag::LIST_DECISIONS => {
                Transact::ListDecisions(read_flag(reader)?.then(|| read_id(reader)).transpose()?)
            }
            request_tag::STORE_DECISIONS => Transact::StoreDecisions(read_decisions(reader)?),
            _ => return Err(DecodeError::Unknown("transaction message")),
        };
        reader.end()?;
        Ok(request)
    }
}

/// Appends the result of an action, encoded like the response to a write.
fn put_outcome(out: &mut Vec<u8>, outcome: WriteOutcome) {
    put_bytes(out, &outcome.encode());
}

fn read_outcome(reader: &mut Reader<'_>) -> Result<WriteOutcome, DecodeError> {
    WriteOutcome::decode(reader.bytes()?)
}

fn put_write_results(out: &mut Vec<u8>, done: &[Done]) {
    put_list(out, done, |out, done| put_outcome(out, WriteOutcome::Done(done.clone())));
}

fn read_write_result(reader: &mut Reader<'_>) -> Result<Done, DecodeError> {
    match read_outcome(reader)? {
        WriteOutcome::Done(done) => Ok(done),
        _ => Err(DecodeError::Unknown("outcome")),
    }
}

fn put_cancellation_cause(out: &mut Vec<u8>, cause: &Option<CancellationCause>) {
    let Some(cause) = cause else { return out.push(0) };
    out.push(1);
    put_outcome(
        out,
        match cause.clone() {
            CancellationCause::ConditionFailed(old) => {
                WriteOutcome::ConditionFailed { old, old_bytes: 0 }
            }
            CancellationCause::Refused(refusal) => WriteOutcome::Refused(refusal),
            CancellationCause::Conflict => WriteOutcome::Conflict,
        },
    );
}

fn read_cancellation_cause(
    reader: &mut Reader<'_>,
) -> Result<Option<CancellationCause>, DecodeError> {
    if !read_flag(reader)? {
        return Ok(None);
    }
    Ok(Some(match read_outcome(reader)? {
        WriteOutcome::ConditionFailed { old, .. } => CancellationCause::ConditionFailed(old),
        WriteOutcome::Refused(refusal) => CancellationCause::Refused(refusal),
        WriteOutcome::Conflict => CancellationCause::Conflict,
        WriteOutcome::Done(_) => return Err(DecodeError::Unknown("blame")),
    }))
}

impl TransactResponse {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        match self {
            TransactResponse::Done(done) => {
                out.push(response_tag::DONE);
                put_write_results(&mut out, done);
            }
            TransactResponse::Cancelled(causes) => {
                out.push(response_tag::CANCELLED);
                put_list(&mut out, causes, put_cancellation_cause);
            }
            TransactResponse::Committed(at_ms) => {
                out.push(response_tag::COMMITTED);
                put_varint(&mut out, *at_ms);
            }
            TransactResponse::Aborted => out.push(response_tag::ABORTED),
            TransactResponse::AlreadyCommitted { is_resolved } => {
                out.extend([response_tag::ALREADY_COMMITTED, u8::from(*is_resolved)])
            }
            TransactResponse::ParameterMismatch => out.push(response_tag::PARAMETER_MISMATCH),
            TransactResponse::Acknowledged => out.push(response_tag::ACKNOWLEDGED),
            TransactResponse::Closed { is_finished, is_sealed } => {
                out.extend([response_tag::CLOSED, u8::from(*is_finished), u8::from(*is_sealed)]);
            }
            TransactResponse::Decisions(records) => {
                out.push(response_tag::DECISIONS);
                put_decisions(&mut out, records);
            }
            TransactResponse::Records(records) => {
                out.push(response_tag::RECORDS);
                put_list(&mut out, records, |out, record| record.put(out));
            }
            TransactResponse::EarlierAttempt { has_all_writes } => {
                out.extend([response_tag::EARLIER_ATTEMPT, u8::from(*has_all_writes)])
            }
            TransactResponse::Prepared(done, prepared_ms) => {
                out.push(response_tag::PREPARED);
                put_write_results(&mut out, done);
                put_varint(&mut out, *prepared_ms);
            }
        }
        out
    }

    /// Decodes the result of [`TransactResponse::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let reader = &mut reader;
        if reader.u8()? != FORMAT {
            return Err(DecodeError::Unknown("transaction format"));
        }
        let response = match reader.u8()? {
            response_tag::DONE => TransactResponse::Done(read_list(reader, read_write_result)?),
            response_tag::CANCELLED => {
                TransactResponse::Cancelled(read_list(reader, read_cancellation_cause)?)
            }
            response_tag::COMMITTED => TransactResponse::Committed(reader.varint()?),
            response_tag::ABORTED => TransactResponse::Aborted,
            response_tag::ALREADY_COMMITTED => {
                TransactResponse::AlreadyCommitted { is_resolved: read_flag(reader)? }
            }
            response_tag::PARAMETER_MISMATCH => TransactResponse::ParameterMismatch,
            response_tag::ACKNOWLEDGED => TransactResponse::Acknowledged,
            response_tag::PREPARED => {
                TransactResponse::Prepared(read_list(reader, read_write_result)?, reader.varint()?)
            }
            response_tag::EARLIER_ATTEMPT => {
                TransactResponse::EarlierAttempt { has_all_writes: read_flag(reader)? }
            }
            response_tag::RECORDS => {
                TransactResponse::Records(read_list(reader, TokenRecord::read)?)
            }
            response_tag::DECISIONS => TransactResponse::Decisions(read_decisions(reader)?),
            response_tag::CLOSED => TransactResponse::Closed {
                is_finished: read_flag(reader)?,
                is_sealed: read_flag(reader)?,
            },
            _ => return Err(DecodeError::Unknown("transaction answer")),
        };
        reader.end()?;
        Ok(response)
    }
}
