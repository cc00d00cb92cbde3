//! The encoding of transaction messages and stored transaction state.
//!
//! # Invariants
//!
//! - Tags are never reused; stored forms begin with a format and a CRC-32.
//!
//! Tested by `transact/tests.rs`.

use super::{
    Blame, Decision, Intended, Intent, Place, Token, TokenRecord, Transact, TransactAnswer,
    TransactId, TransactRef,
};
use crate::record::{checked, read_flag, unchecked, unfinished};
use crate::request::{Done, Write, WriteOutcome};
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_var, put_version};
use meridian_base::{Hlc, PartitionId, Position, TableId};

const FORMAT: u8 = 2;
const INTENT_FORMAT_WITH_VERSION: u8 = 4;
const INTENT_FORMAT_WITH_TOKEN: u8 = 3;
const INTENT_FORMAT: u8 = 2;
const INTENT_FORMAT_WITHOUT_TIME: u8 = 1;
const DECISION_FORMAT: u8 = 1;
const TOKEN_RECORD_FORMAT: u8 = 1;

pub(crate) fn put_id(out: &mut Vec<u8>, id: TransactId) {
    out.extend_from_slice(&id.0.to_be_bytes());
}

pub(crate) fn read_id(reader: &mut Reader<'_>) -> Result<TransactId, DecodeError> {
    let bytes = reader.take(16)?;
    let bytes: [u8; 16] = bytes.try_into().map_err(|_| DecodeError::Short)?;
    Ok(TransactId(u128::from_be_bytes(bytes)))
}

fn put_place(out: &mut Vec<u8>, place: Place) {
    put_var(out, place.table.0);
    put_var(out, place.partition.0);
}

fn read_place(reader: &mut Reader<'_>) -> Result<Place, DecodeError> {
    Ok(Place { table: TableId(reader.var()?), partition: PartitionId(reader.var()?) })
}

fn put_head(out: &mut Vec<u8>, head: TransactRef) {
    put_id(out, head.id);
    put_place(out, head.home);
    put_var(out, head.began_ms);
}

fn read_head(reader: &mut Reader<'_>) -> Result<TransactRef, DecodeError> {
    Ok(TransactRef { id: read_id(reader)?, home: read_place(reader)?, began_ms: reader.var()? })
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
        put_var(out, self.fingerprint);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Token { token: reader.str()?.to_owned(), fingerprint: reader.var()? })
    }
}

impl TokenRecord {
    /// The stored form.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = unfinished(80 + self.key.len());
        self.put(&mut body);
        checked(TOKEN_RECORD_FORMAT, body)
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = unchecked(TOKEN_RECORD_FORMAT, bytes)?;
        let record = TokenRecord::read(&mut reader)?;
        reader.end()?;
        Ok(record)
    }

    /// Appends the form that commands and messages contain.
    pub fn put(&self, out: &mut Vec<u8>) {
        self.token.put(out);
        put_bytes(out, &self.key);
        put_version(out, self.version);
        put_var(out, self.expires_ms);
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(TokenRecord {
            token: Token::read(reader)?,
            key: reader.bytes()?.to_vec(),
            version: reader.version()?,
            expires_ms: reader.var()?,
        })
    }
}

fn put_list<T>(out: &mut Vec<u8>, list: &[T], mut put: impl FnMut(&mut Vec<u8>, &T)) {
    put_var(out, list.len() as u64);
    list.iter().for_each(|one| put(out, one));
}

/// Reads a count and as many elements. Grown while reading: a false count reserves nothing.
fn read_list<T>(
    reader: &mut Reader<'_>,
    mut read: impl FnMut(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.len()?;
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

impl Transact {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        match self {
            Transact::Single(head, token, writes) => {
                out.push(0);
                put_head(&mut out, *head);
                put_token(&mut out, token.as_ref());
                put_writes(&mut out, writes);
            }
            Transact::Prepare(head, writes) => {
                out.push(1);
                put_head(&mut out, *head);
                put_writes(&mut out, writes);
            }
            Transact::Commit(head, token, places, held_ms) => {
                out.push(2);
                put_head(&mut out, *head);
                put_token(&mut out, token.as_ref());
                put_list(&mut out, places, |out, place| put_place(out, *place));
                put_var(&mut out, *held_ms);
            }
            Transact::Abort(head) => {
                out.push(3);
                put_head(&mut out, *head);
            }
            Transact::Resolve(id, committed_ms) => {
                out.push(4);
                put_id(&mut out, *id);
                out.push(u8::from(committed_ms.is_some()));
                if let Some(ms) = committed_ms {
                    put_var(&mut out, *ms);
                }
            }
            Transact::Finish(id) => {
                out.push(5);
                put_id(&mut out, *id);
            }
            Transact::Forget(ids) => {
                out.push(6);
                put_list(&mut out, ids, |out, id| put_id(out, *id));
            }
            Transact::SingleRecorded(head, token, writes)
            | Transact::PrepareRecorded(head, token, writes) => {
                out.push(if matches!(self, Transact::SingleRecorded(..)) { 7 } else { 8 });
                put_head(&mut out, *head);
                token.put(&mut out);
                put_writes(&mut out, writes);
            }
            Transact::StoreTokenRecords(records) => {
                out.push(9);
                put_list(&mut out, records, |out, record| record.put(out));
            }
            Transact::Close => out.push(12),
            Transact::Claim(id, token) => {
                out.push(14);
                put_id(&mut out, *id);
                token.put(&mut out);
            }
            Transact::Release(id) => {
                out.push(15);
                put_id(&mut out, *id);
            }
            Transact::ListTokenRecords(after) => {
                out.extend([13, u8::from(after.is_some())]);
                if let Some(record) = after {
                    record.put(&mut out);
                }
            }
            Transact::Recall(token, keys) => {
                out.push(11);
                token.put(&mut out);
                put_list(&mut out, keys, |out, key| put_bytes(out, key));
            }
            Transact::DropTokenRecords(entries) => {
                out.push(10);
                put_list(&mut out, entries, |out, (position, record)| {
                    put_var(out, position.0);
                    record.put(out);
                });
            }
        }
        out
    }

    /// Reads the sent form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let reader = &mut reader;
        if reader.u8()? != FORMAT {
            return Err(DecodeError::Unknown("transaction format"));
        }
        let asked = match reader.u8()? {
            0 => Transact::Single(read_head(reader)?, read_token(reader)?, read_writes(reader)?),
            1 => Transact::Prepare(read_head(reader)?, read_writes(reader)?),
            2 => Transact::Commit(
                read_head(reader)?,
                read_token(reader)?,
                read_list(reader, read_place)?,
                reader.var()?,
            ),
            3 => Transact::Abort(read_head(reader)?),
            4 => {
                let id = read_id(reader)?;
                let committed = read_flag(reader)?;
                Transact::Resolve(id, if committed { Some(reader.var()?) } else { None })
            }
            5 => Transact::Finish(read_id(reader)?),
            6 => Transact::Forget(read_list(reader, read_id)?),
            7 => Transact::SingleRecorded(
                read_head(reader)?,
                Token::read(reader)?,
                read_writes(reader)?,
            ),
            8 => Transact::PrepareRecorded(
                read_head(reader)?,
                Token::read(reader)?,
                read_writes(reader)?,
            ),
            9 => Transact::StoreTokenRecords(read_list(reader, TokenRecord::read)?),
            10 => Transact::DropTokenRecords(read_list(reader, |reader| {
                Ok((Position(reader.var()?), TokenRecord::read(reader)?))
            })?),
            11 => Transact::Recall(
                Token::read(reader)?,
                read_list(reader, |reader| Ok(reader.bytes()?.to_vec()))?,
            ),
            12 => Transact::Close,
            13 => Transact::ListTokenRecords(
                read_flag(reader)?.then(|| TokenRecord::read(reader)).transpose()?,
            ),
            14 => Transact::Claim(read_id(reader)?, Token::read(reader)?),
            15 => Transact::Release(read_id(reader)?),
            _ => return Err(DecodeError::Unknown("transaction message")),
        };
        reader.end()?;
        Ok(asked)
    }
}

/// What an action did, in the form of the answer to a write.
fn put_outcome(out: &mut Vec<u8>, outcome: WriteOutcome) {
    put_bytes(out, &outcome.encode());
}

fn read_outcome(reader: &mut Reader<'_>) -> Result<WriteOutcome, DecodeError> {
    WriteOutcome::decode(reader.bytes()?)
}

fn put_done(out: &mut Vec<u8>, done: &[Done]) {
    put_list(out, done, |out, done| put_outcome(out, WriteOutcome::Done(done.clone())));
}

fn read_done(reader: &mut Reader<'_>) -> Result<Done, DecodeError> {
    match read_outcome(reader)? {
        WriteOutcome::Done(done) => Ok(done),
        _ => Err(DecodeError::Unknown("outcome")),
    }
}

fn put_blame(out: &mut Vec<u8>, blame: &Option<Blame>) {
    let Some(blame) = blame else { return out.push(0) };
    out.push(1);
    put_outcome(
        out,
        match blame.clone() {
            Blame::ConditionFailed(old) => WriteOutcome::ConditionFailed { old, old_bytes: 0 },
            Blame::Refused(refusal) => WriteOutcome::Refused(refusal),
            Blame::Conflict => WriteOutcome::Conflict,
        },
    );
}

fn read_blame(reader: &mut Reader<'_>) -> Result<Option<Blame>, DecodeError> {
    if !read_flag(reader)? {
        return Ok(None);
    }
    Ok(Some(match read_outcome(reader)? {
        WriteOutcome::ConditionFailed { old, .. } => Blame::ConditionFailed(old),
        WriteOutcome::Refused(refusal) => Blame::Refused(refusal),
        WriteOutcome::Conflict => Blame::Conflict,
        WriteOutcome::Done(_) => return Err(DecodeError::Unknown("blame")),
    }))
}

impl TransactAnswer {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        match self {
            TransactAnswer::Done(done) => {
                out.push(0);
                put_done(&mut out, done);
            }
            TransactAnswer::Blamed(blames) => {
                out.push(1);
                put_list(&mut out, blames, put_blame);
            }
            TransactAnswer::Committed(at_ms) => {
                out.push(2);
                put_var(&mut out, *at_ms);
            }
            TransactAnswer::Aborted => out.push(3),
            TransactAnswer::DoneBefore(finished) => out.extend([4, u8::from(*finished)]),
            TransactAnswer::OtherParameters => out.push(5),
            TransactAnswer::Noted => out.push(6),
            TransactAnswer::Closed { is_finished, is_sealed } => {
                out.extend([10, u8::from(*is_finished), u8::from(*is_sealed)]);
            }
            TransactAnswer::Records(records) => {
                out.push(9);
                put_list(&mut out, records, |out, record| record.put(out));
            }
            TransactAnswer::Recorded(complete) => out.extend([8, u8::from(*complete)]),
            TransactAnswer::Held(done, held_ms) => {
                out.push(7);
                put_done(&mut out, done);
                put_var(&mut out, *held_ms);
            }
        }
        out
    }

    /// Reads the sent form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let reader = &mut reader;
        if reader.u8()? != FORMAT {
            return Err(DecodeError::Unknown("transaction format"));
        }
        let answer = match reader.u8()? {
            0 => TransactAnswer::Done(read_list(reader, read_done)?),
            1 => TransactAnswer::Blamed(read_list(reader, read_blame)?),
            2 => TransactAnswer::Committed(reader.var()?),
            3 => TransactAnswer::Aborted,
            4 => TransactAnswer::DoneBefore(read_flag(reader)?),
            5 => TransactAnswer::OtherParameters,
            6 => TransactAnswer::Noted,
            7 => TransactAnswer::Held(read_list(reader, read_done)?, reader.var()?),
            8 => TransactAnswer::Recorded(read_flag(reader)?),
            9 => TransactAnswer::Records(read_list(reader, TokenRecord::read)?),
            10 => TransactAnswer::Closed {
                is_finished: read_flag(reader)?,
                is_sealed: read_flag(reader)?,
            },
            _ => return Err(DecodeError::Unknown("transaction answer")),
        };
        reader.end()?;
        Ok(answer)
    }
}

impl Intent {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = unfinished(64);
        self.put(&mut body);
        checked(self.format(), body)
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let format = *bytes.first().ok_or(DecodeError::Short)?;
        let mut reader = unchecked(format, bytes)?;
        let intent = Intent::read(&mut reader, format)?;
        reader.end()?;
        Ok(intent)
    }

    /// The oldest format that can hold it, in the engine and in commands. Never 0.
    pub(crate) fn format(&self) -> u8 {
        match (self.version, &self.token) {
            (Some(_), _) => INTENT_FORMAT_WITH_VERSION,
            (None, Some(_)) => INTENT_FORMAT_WITH_TOKEN,
            (None, None) => INTENT_FORMAT,
        }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_head(out, self.head);
        match &self.intended {
            Intended::Same => out.push(0),
            Intended::Becomes(None) => out.push(1),
            Intended::Becomes(Some((image, bytes))) => {
                out.push(2);
                put_bytes(out, image);
                put_var(out, *bytes);
            }
        }
        put_var(out, self.held_ms);
        if let Some(version) = self.version {
            put_var(out, version.0);
            out.push(u8::from(self.token.is_some()));
        }
        if let Some(token) = &self.token {
            token.put(out);
        }
    }

    /// Reads it; one that was stored without a time is held since its transaction began.
    pub(crate) fn read(reader: &mut Reader<'_>, format: u8) -> Result<Self, DecodeError> {
        let head = read_head(reader)?;
        let intended = match reader.u8()? {
            0 => Intended::Same,
            1 => Intended::Becomes(None),
            2 => Intended::Becomes(Some((reader.shared_bytes()?, reader.var()?))),
            _ => return Err(DecodeError::Unknown("intent")),
        };
        let (held_ms, version, has_token) = match format {
            INTENT_FORMAT_WITHOUT_TIME => (head.began_ms, None, false),
            INTENT_FORMAT => (reader.var()?, None, false),
            INTENT_FORMAT_WITH_TOKEN => (reader.var()?, None, true),
            INTENT_FORMAT_WITH_VERSION => {
                (reader.var()?, Some(Hlc(reader.var()?)), read_flag(reader)?)
            }
            _ => return Err(DecodeError::Unknown("format")),
        };
        let token = has_token.then(|| Token::read(reader)).transpose()?;
        Ok(Intent { head, intended, held_ms, version, token })
    }
}

impl Decision {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = unfinished(64);
        self.put(&mut body);
        checked(DECISION_FORMAT, body)
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = unchecked(DECISION_FORMAT, bytes)?;
        let decision = Decision::read(&mut reader)?;
        reader.end()?;
        Ok(decision)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.committed));
        put_var(out, self.at_ms);
        put_token(out, self.token.as_ref());
        put_list(out, &self.places, |out, place| put_place(out, *place));
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Decision {
            committed: read_flag(reader)?,
            at_ms: reader.var()?,
            token: read_token(reader)?,
            places: read_list(reader, read_place)?,
        })
    }
}
