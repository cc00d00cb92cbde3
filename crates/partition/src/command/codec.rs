//! The encoding of commands: format version, kind and content. The leader compresses a large
//! command once, for both the network and the logs of all members.
//!
//! # Invariants
//!
//! - Tags are never reused.
//!
//! Tested by `command/tests.rs`.

use super::{Batch, Command, ItemMutation, Mutation, Note};
use crate::consumer_view::{put_consumer, read_consumer};
use crate::record::{
    ConflictRecord, ItemState, MissedWrite, ParkedChange, StrandedRecord, read_flag,
};
use crate::split::SealMutation;
use crate::split::counts::Counts;
use crate::transact::codec::{put_id, read_id};
use crate::transact::{Decision, Intent, Placement, TokenRecord};
use meridian_base::change::{
    put_optional_bytes, put_origin, read_optional_bytes, read_origin, read_region,
};
use meridian_base::codec::{
    DecodeError, Reader, put_bytes, put_varint, put_version, put_version_vector,
};
use meridian_base::packed::{pack_if_shorter, unpack};
use meridian_base::{
    Announcement, Cause, Change, Hlc, Incarnation, PartitionId, Position, RegionId, Sequence,
};

const FORMAT: u8 = 1;
const BEGIN: u8 = 0;
const BATCH: u8 = 1;
/// Followed by the compressed kind and content of another command.
const PACKED: u8 = 2;

/// Commands of at least this many bytes are compressed. Smaller ones gain too little.
const PACKED_BYTES_MIN: usize = 16 * 1024;
/// The maximum size of a command.
const BYTES_MAX: usize = 64 * 1024 * 1024;

const ITEM: u8 = 1;
const REBASE: u8 = 2;
const CONFLICT: u8 = 3;
const STRANDED: u8 = 4;
const PARK: u8 = 5;
const UNPARK: u8 = 6;
const CURSOR: u8 = 7;
const DROP_CURSOR: u8 = 8;
const RECEIVED: u8 = 9;
const FORGET_REGION: u8 = 10;
const FREEZE: u8 = 11;
const THAW: u8 = 12;
const TRIM_CHANGES: u8 = 13;
const DROP_TOMBSTONES: u8 = 14;
const INDEXED: u8 = 15;
const EXPIRY: u8 = 16;
const INTENT: u8 = 17;
const DECISION: u8 = 18;
const FORGET: u8 = 19;
const TRANSACTED_ITEM: u8 = 20;
const TOKEN_RECORD: u8 = 21;
const DROP_TOKEN_RECORD: u8 = 22;
const SEAL: u8 = 23;
const RESEND_LIMIT: u8 = 24;
const GENERATIONS: u8 = 25;
const CHECKPOINT: u8 = 26;
const JOB_FENCE: u8 = 27;
const KEEP_TOMBSTONES: u8 = 28;
const ACKNOWLEDGED: u8 = 29;
const REMOVE_SOURCES: u8 = 30;
const MISSED: u8 = 31;
const TIME_TO_LIVE: u8 = 32;
const PLACEMENT: u8 = 33;
const SOURCE_POSITION: u8 = 40;

/// The flags of an item mutation. Old commands never set `NO_TOMBSTONE`.
const HAS_ORIGIN: u8 = 1;
const NO_TOMBSTONE: u8 = 2;
const HAS_RESERVED_VERSION: u8 = 4;

/// Takes the place of the intent's format version in a mutation that removes the intent.
const NO_INTENT: u8 = 0;

impl Command {
    /// The bytes of the log entry.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        match self {
            Command::Begin { incarnation, floor, region } => {
                out.push(BEGIN);
                put_varint(&mut out, incarnation.0);
                put_varint(&mut out, floor.0);
                put_region(&mut out, *region);
            }
            Command::Batch(batch) => {
                out.push(BATCH);
                put_varint(&mut out, batch.incarnation.0);
                put_varint(&mut out, batch.sequence.0);
                put_varint(&mut out, batch.commit_ms);
                put_varint(&mut out, batch.mutations.len() as u64);
                batch.mutations.iter().for_each(|m| m.encode(&mut out));
            }
        }
        if out.len() >= PACKED_BYTES_MIN { compress_command(out) } else { out }
    }

    /// Reads the bytes of a log entry.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        match bytes {
            [FORMAT, PACKED, packed @ ..] => {
                let plain = unpack(packed, BYTES_MAX).map_err(DecodeError::Unknown)?;
                Self::decode_plain(Reader::sharing(&plain.into()))
            }
            [FORMAT, plain @ ..] => Self::decode_plain(Reader::new(plain)),
            [_, ..] => Err(DecodeError::Unknown("command format")),
            [] => Err(DecodeError::Short),
        }
    }

    fn decode_plain(mut reader: Reader<'_>) -> Result<Self, DecodeError> {
        let command = match reader.u8()? {
            BEGIN => Command::Begin {
                incarnation: Incarnation(reader.varint()?),
                floor: Hlc(reader.varint()?),
                region: read_region(&mut reader)?,
            },
            BATCH => Command::Batch(Batch {
                incarnation: Incarnation(reader.varint()?),
                sequence: Sequence(reader.varint()?),
                commit_ms: reader.varint()?,
                mutations: read_list(&mut reader, Mutation::decode)?,
            }),
            _ => return Err(DecodeError::Unknown("command")),
        };
        reader.end()?;
        Ok(command)
    }
}

/// Compresses an encoded command, unless that does not shorten it enough.
fn compress_command(plain: Vec<u8>) -> Vec<u8> {
    let Some(content) = plain.get(1..).filter(|content| content.len() <= BYTES_MAX) else {
        return plain;
    };
    match pack_if_shorter(content) {
        Some(packed) => [&[FORMAT, PACKED][..], &packed].concat(),
        None => plain,
    }
}

impl Mutation {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Mutation::Item(item) => item.encode(out),
            Mutation::Seal(seal) => {
                out.push(SEAL);
                put_bytes(out, &seal.key);
                seal.children.iter().for_each(|child| put_varint(out, child.0));
                put_varint(out, seal.last.0);
                seal.left.put(out);
            }
            Mutation::Rebase { key, state } => {
                out.push(REBASE);
                put_bytes(out, key);
                put_version(out, state.version);
                put_version_vector(out, &state.base);
                put_optional_bytes(out, state.image.as_deref());
                put_varint(out, state.bytes);
            }
            Mutation::Conflict(record) => {
                out.push(CONFLICT);
                record.put(out);
            }
            Mutation::Stranded(record) => {
                out.push(STRANDED);
                record.put(out);
            }
            Mutation::Missed(record) => {
                out.push(MISSED);
                record.put(out);
            }
            Mutation::Park(parked) => {
                out.push(PARK);
                out.push(u8::from(parked.is_stranded));
                parked.change.encode(out);
            }
            Mutation::Unpark { version, key } => {
                out.push(UNPARK);
                put_version(out, *version);
                put_bytes(out, key);
            }
            Mutation::Expiry { key, from, to } => {
                out.push(EXPIRY);
                put_bytes(out, key);
                // 0 encodes `None`, so each time is stored plus one.
                put_varint(out, from.map_or(0, |due| due.saturating_add(1)));
                put_varint(out, to.map_or(0, |due| due.saturating_add(1)));
            }
            Mutation::Intent { key, intent } => {
                out.push(INTENT);
                put_bytes(out, key);
                out.push(intent.as_ref().map_or(NO_INTENT, Intent::format));
                intent.iter().for_each(|intent| intent.put(out));
            }
            Mutation::Decision { id, decision } => {
                out.push(DECISION);
                put_id(out, *id);
                decision.put(out);
            }
            Mutation::Forget { id, token } => {
                out.push(FORGET);
                put_id(out, *id);
                put_optional_bytes(out, token.as_ref().map(String::as_bytes));
            }
            Mutation::TokenRecord { position, record } => {
                out.push(TOKEN_RECORD);
                put_varint(out, position.0);
                record.put(out);
            }
            Mutation::DropTokenRecord { position, token, key } => {
                out.push(DROP_TOKEN_RECORD);
                put_varint(out, position.0);
                put_bytes(out, token.as_bytes());
                put_bytes(out, key);
            }
            Mutation::SourcePosition { source, position } => {
                out.push(SOURCE_POSITION);
                put_varint(out, source.0);
                put_varint(out, position.0);
            }
            Mutation::Note(note) => note.encode(out),
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            ITEM => Mutation::Item(ItemMutation::decode(reader, None)?),
            TRANSACTED_ITEM => {
                let transacted_ms = Some(reader.varint()?);
                Mutation::Item(ItemMutation::decode(reader, transacted_ms)?)
            }
            REBASE => Mutation::Rebase {
                key: reader.bytes()?.to_vec(),
                state: ItemState {
                    version: reader.version()?,
                    base: reader.version_vector()?,
                    image: read_optional_bytes(reader)?,
                    bytes: reader.varint()?,
                },
            },
            CONFLICT => Mutation::Conflict(ConflictRecord::read(reader)?),
            STRANDED => Mutation::Stranded(StrandedRecord::read(reader)?),
            MISSED => Mutation::Missed(MissedWrite::read(reader)?),
            PARK => {
                let is_stranded = read_flag(reader)?;
                Mutation::Park(ParkedChange { change: Change::decode(reader)?, is_stranded })
            }
            UNPARK => {
                Mutation::Unpark { version: reader.version()?, key: reader.bytes()?.to_vec() }
            }
            EXPIRY => Mutation::Expiry {
                key: reader.bytes()?.to_vec(),
                from: reader.varint()?.checked_sub(1),
                to: reader.varint()?.checked_sub(1),
            },
            INTENT => Mutation::Intent {
                key: reader.bytes()?.to_vec(),
                intent: match reader.u8()? {
                    NO_INTENT => None,
                    format => Some(Intent::read(reader, format)?),
                },
            },
            DECISION => {
                Mutation::Decision { id: read_id(reader)?, decision: Decision::read(reader)? }
            }
            FORGET => Mutation::Forget {
                id: read_id(reader)?,
                token: read_optional_bytes(reader)?
                    .map(|token| String::from_utf8(token.into()))
                    .transpose()
                    .map_err(|_| DecodeError::Unknown("token"))?,
            },
            TOKEN_RECORD => Mutation::TokenRecord {
                position: Position(reader.varint()?),
                record: TokenRecord::read(reader)?,
            },
            DROP_TOKEN_RECORD => Mutation::DropTokenRecord {
                position: Position(reader.varint()?),
                token: reader.str()?.to_owned(),
                key: reader.bytes()?.to_vec(),
            },
            SEAL => Mutation::Seal(Box::new(SealMutation {
                key: reader.bytes()?.to_vec(),
                children: [PartitionId(reader.varint()?), PartitionId(reader.varint()?)],
                last: Hlc(reader.varint()?),
                left: Counts::read(reader)?,
            })),
            SOURCE_POSITION => Mutation::SourcePosition {
                source: PartitionId(reader.varint()?),
                position: Position(reader.varint()?),
            },
            tag => Mutation::Note(Note::decode(tag, reader)?),
        })
    }
}

impl Note {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Note::Cursor { consumer, position } => {
                out.push(CURSOR);
                put_consumer(out, *consumer);
                put_varint(out, position.0);
            }
            Note::DropCursor { consumer } => {
                out.push(DROP_CURSOR);
                put_consumer(out, *consumer);
            }
            Note::Announcement(received) => {
                out.push(RECEIVED);
                received.encode(out);
            }
            Note::Generations(generations) => {
                out.push(GENERATIONS);
                generations.encode(out);
            }
            Note::Checkpoint(entry) => {
                out.push(CHECKPOINT);
                entry.encode(out);
            }
            Note::Placement(placement) => {
                out.push(PLACEMENT);
                placement.encode(out);
            }
            Note::JobFence(fence) => {
                out.push(JOB_FENCE);
                fence.encode(out);
            }
            Note::TimeToLive(setting) => {
                out.push(TIME_TO_LIVE);
                crate::TimeToLive::encode(setting.as_ref(), out);
            }
            Note::KeepTombstones(keeps) => out.extend([KEEP_TOMBSTONES, u8::from(*keeps)]),
            Note::Acknowledged { region, closed } => {
                out.push(ACKNOWLEDGED);
                put_varint(out, u64::from(*region));
                put_varint(out, closed.0);
            }
            Note::RemoveSources { removed, remaining } => {
                out.push(REMOVE_SOURCES);
                for sources in [removed, remaining] {
                    put_varint(out, sources.len() as u64);
                    sources.iter().for_each(|source| put_varint(out, source.0));
                }
            }
            Note::ResendLimit(limit) => {
                out.push(RESEND_LIMIT);
                limit.encode(out);
            }
            Note::ForgetRegion { region } => {
                out.push(FORGET_REGION);
                put_varint(out, u64::from(*region));
            }
            Note::Freeze { epoch, target } => {
                out.push(FREEZE);
                put_varint(out, *epoch);
                put_region(out, *target);
            }
            Note::Thaw { epoch } => {
                out.push(THAW);
                put_varint(out, *epoch);
            }
            Note::Indexed { source, position } => {
                out.push(INDEXED);
                put_varint(out, source.0);
                put_varint(out, position.0);
            }
            Note::TrimChanges { upto } => {
                out.push(TRIM_CHANGES);
                put_varint(out, upto.0);
            }
            Note::DropTombstones { keys } => {
                out.push(DROP_TOMBSTONES);
                put_varint(out, keys.len() as u64);
                keys.iter().for_each(|key| put_bytes(out, key));
            }
        }
    }

    fn decode(tag: u8, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match tag {
            CURSOR => Note::Cursor {
                consumer: read_consumer(reader)?,
                position: Position(reader.varint()?),
            },
            DROP_CURSOR => Note::DropCursor { consumer: read_consumer(reader)? },
            RECEIVED => Note::Announcement(Announcement::decode(reader)?),
            GENERATIONS => Note::Generations(crate::generations::Generations::decode(reader)?),
            CHECKPOINT => Note::Checkpoint(crate::checkpoint::CheckpointEntry::decode(reader)?),
            PLACEMENT => Note::Placement(Placement::decode(reader)?),
            JOB_FENCE => Note::JobFence(meridian_base::JobToken::decode(reader)?),
            TIME_TO_LIVE => Note::TimeToLive(crate::TimeToLive::decode(reader)?),
            KEEP_TOMBSTONES => Note::KeepTombstones(reader.u8()? != 0),
            ACKNOWLEDGED => Note::Acknowledged {
                region: u16::try_from(reader.varint()?)
                    .map_err(|_| DecodeError::Unknown("region"))?,
                closed: Hlc(reader.varint()?),
            },
            REMOVE_SOURCES => Note::RemoveSources {
                removed: read_list(reader, |reader| reader.varint().map(PartitionId))?,
                remaining: read_list(reader, |reader| reader.varint().map(PartitionId))?,
            },
            RESEND_LIMIT => Note::ResendLimit(Announcement::decode(reader)?),
            FORGET_REGION => Note::ForgetRegion {
                region: u16::try_from(reader.varint()?)
                    .map_err(|_| DecodeError::Unknown("region"))?,
            },
            FREEZE => Note::Freeze { epoch: reader.varint()?, target: read_region(reader)? },
            THAW => Note::Thaw { epoch: reader.varint()? },
            INDEXED => Note::Indexed {
                source: PartitionId(reader.varint()?),
                position: Position(reader.varint()?),
            },
            TRIM_CHANGES => Note::TrimChanges { upto: Position(reader.varint()?) },
            DROP_TOMBSTONES => {
                Note::DropTombstones { keys: read_list(reader, |r| r.bytes().map(<[u8]>::to_vec))? }
            }
            _ => return Err(DecodeError::Unknown("mutation")),
        })
    }
}

impl ItemMutation {
    /// Appends the mutation, including its tag.
    fn encode(&self, out: &mut Vec<u8>) {
        match self.transacted_ms {
            None => out.push(ITEM),
            Some(ms) => {
                out.push(TRANSACTED_ITEM);
                put_varint(out, ms);
            }
        }
        put_bytes(out, &self.key);
        put_optional_bytes(out, self.image.as_deref());
        put_varint(out, self.bytes);
        put_optional_bytes(out, self.old.as_deref());
        // 0 encodes a missing item, so the size is stored plus one.
        put_varint(out, self.old_bytes.map_or(0, |bytes| bytes.saturating_add(1)));
        put_version(out, self.version);
        put_version_vector(out, &self.base);
        let tombstone = if self.may_have_tombstone { 0 } else { NO_TOMBSTONE };
        let flags = tombstone | self.older_reserved_version.map_or(0, |_| HAS_RESERVED_VERSION);
        match self.origin {
            None => out.push(flags),
            Some(origin) => {
                out.push(flags | HAS_ORIGIN);
                put_origin(out, origin);
            }
        }
        out.push(self.cause.to_u8());
        if let Some(reserved) = self.older_reserved_version {
            put_varint(out, reserved.0);
        }
    }

    fn decode(reader: &mut Reader<'_>, transacted_ms: Option<u64>) -> Result<Self, DecodeError> {
        let key = reader.bytes()?.to_vec();
        let image = read_optional_bytes(reader)?;
        let bytes = reader.varint()?;
        let old = read_optional_bytes(reader)?;
        let old_bytes = reader.varint()?.checked_sub(1);
        let version = reader.version()?;
        let base = reader.version_vector()?;
        let flags = reader.u8()?;
        if flags & !(HAS_ORIGIN | NO_TOMBSTONE | HAS_RESERVED_VERSION) != 0 {
            return Err(DecodeError::Unknown("flag"));
        }
        let has_origin = flags & HAS_ORIGIN != 0;
        let origin = has_origin.then(|| read_origin(reader)).transpose()?;
        let cause = Cause::from_u8(reader.u8()?)?;
        let may_have_tombstone = flags & NO_TOMBSTONE == 0;
        let older_reserved_version =
            (flags & HAS_RESERVED_VERSION != 0).then(|| reader.varint().map(Hlc)).transpose()?;
        Ok(ItemMutation {
            key,
            image,
            bytes,
            old,
            old_bytes,
            may_have_tombstone,
            version,
            base,
            origin,
            cause,
            transacted_ms,
            older_reserved_version,
        })
    }
}

fn put_region(out: &mut Vec<u8>, region: RegionId) {
    put_varint(out, u64::from(region.to_u32()));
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
