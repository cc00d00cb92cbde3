//! The encoding of a partition's marks. Each format appends fields to the previous one, and the encoder writes the
//! oldest format that can represent the marks.
//!
//! Tested by `record/tests.rs` and the samples.

use crate::TimeToLive;
use crate::checkpoint::CheckpointEntry;
use crate::consumer_view::{put_consumer, read_consumer};
use crate::generations::Generations;
use crate::header::{AnnouncementsByOrigin, Birth, Freeze, Marks, Seal};
use crate::record::{begin_record, finish_record, open_record, read_flag};
use crate::transact::Placement;
use meridian_base::change::{Announcement, read_region};
use meridian_base::codec::{DecodeError, Reader as Bytes, put_bytes, put_varint};
use meridian_base::{Hlc, JobToken, PartitionId, Position};

const MARKS_FORMAT: u8 = 1;
/// Adds the positions of an index partition's sources.
const MARKS_FORMAT_SOURCES: u8 = 2;
/// Adds the birth and the seal.
const MARKS_FORMAT_SPLIT: u8 = 3;
/// Adds the resend limits.
const MARKS_FORMAT_RESEND_LIMITS: u8 = 4;
/// Adds the generations.
const MARKS_FORMAT_GENERATIONS: u8 = 5;
/// Adds the checkpoints.
const MARKS_FORMAT_CHECKPOINTS: u8 = 6;
/// Adds the job fences and `keeps_tombstones`.
const MARKS_FORMAT_JOB_FENCES: u8 = 7;
/// Adds the acknowledged timestamps.
const MARKS_FORMAT_ACKNOWLEDGED: u8 = 8;
/// Adds the removed sources.
const MARKS_FORMAT_REMOVED_SOURCES: u8 = 9;
/// Adds the time to live.
const MARKS_FORMAT_TIME_TO_LIVE: u8 = 10;
/// Adds the placement.
const MARKS_FORMAT_PLACEMENT: u8 = 11;

impl Marks {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = begin_record(64);
        put_varint(&mut body, self.cursors.len() as u64);
        for (consumer, position) in &self.cursors {
            put_consumer(&mut body, *consumer);
            put_varint(&mut body, position.0);
        }
        put_origins(&mut body, &self.received);
        match self.freeze {
            None => body.push(0),
            Some(freeze) => {
                body.push(1);
                put_varint(&mut body, freeze.epoch);
                put_varint(&mut body, u64::from(freeze.target.to_u32()));
                put_varint(&mut body, freeze.position.0);
                put_varint(&mut body, freeze.closed.0);
            }
        }
        let format = self.oldest_format();
        if format == MARKS_FORMAT {
            return finish_record(format, body);
        }
        put_varint(&mut body, self.source_positions.len() as u64);
        for (source, position) in &self.source_positions {
            put_varint(&mut body, source.0);
            put_varint(&mut body, position.0);
        }
        if format == MARKS_FORMAT_SOURCES {
            return finish_record(format, body);
        }
        body.push(u8::from(self.birth.is_some()));
        if let Some(Birth { parent, position, commit_ms }) = self.birth {
            [parent.0, position.0, commit_ms]
                .into_iter()
                .for_each(|part| put_varint(&mut body, part));
        }
        body.push(u8::from(self.seal.is_some()));
        if let Some(Seal { key, children: [left, right], last, commit_ms }) = &self.seal {
            put_bytes(&mut body, key);
            [left.0, right.0, last.0, *commit_ms]
                .into_iter()
                .for_each(|part| put_varint(&mut body, part));
        }
        if format >= MARKS_FORMAT_RESEND_LIMITS {
            put_origins(&mut body, &self.resend_limits);
        }
        if format >= MARKS_FORMAT_GENERATIONS {
            self.generations.encode(&mut body);
        }
        if format >= MARKS_FORMAT_CHECKPOINTS {
            put_varint(&mut body, self.checkpoints.len() as u64);
            for (key, checkpoint) in &self.checkpoints {
                CheckpointEntry(*key, Some(*checkpoint)).encode(&mut body);
            }
        }
        if format >= MARKS_FORMAT_JOB_FENCES {
            put_varint(&mut body, self.job_fences.len() as u64);
            for (&region, &number) in &self.job_fences {
                JobToken { region, number }.encode(&mut body);
            }
            body.push(u8::from(self.keeps_tombstones));
        }
        if format >= MARKS_FORMAT_ACKNOWLEDGED {
            put_varint(&mut body, self.acknowledged.len() as u64);
            for (region, closed) in &self.acknowledged {
                put_varint(&mut body, u64::from(*region));
                put_varint(&mut body, closed.0);
            }
        }
        if format >= MARKS_FORMAT_REMOVED_SOURCES {
            put_varint(&mut body, self.removed_sources.len() as u64);
            self.removed_sources.iter().for_each(|source| put_varint(&mut body, source.0));
        }
        if format >= MARKS_FORMAT_TIME_TO_LIVE {
            TimeToLive::encode(self.time_to_live.as_ref(), &mut body);
        }
        if format >= MARKS_FORMAT_PLACEMENT {
            self.placement.encode(&mut body);
        }
        finish_record(format, body)
    }

    /// The oldest format that can represent these marks.
    fn oldest_format(&self) -> u8 {
        if self.placement != Placement::default() {
            MARKS_FORMAT_PLACEMENT
        } else if self.time_to_live.is_some() {
            MARKS_FORMAT_TIME_TO_LIVE
        } else if !self.removed_sources.is_empty() {
            MARKS_FORMAT_REMOVED_SOURCES
        } else if !self.acknowledged.is_empty() {
            MARKS_FORMAT_ACKNOWLEDGED
        } else if !self.job_fences.is_empty() || self.keeps_tombstones {
            MARKS_FORMAT_JOB_FENCES
        } else if !self.checkpoints.is_empty() {
            MARKS_FORMAT_CHECKPOINTS
        } else if self.generations.revision > 0 {
            MARKS_FORMAT_GENERATIONS
        } else if !self.resend_limits.is_empty() {
            MARKS_FORMAT_RESEND_LIMITS
        } else if self.birth.is_some() || self.seal.is_some() {
            MARKS_FORMAT_SPLIT
        } else if !self.source_positions.is_empty() {
            MARKS_FORMAT_SOURCES
        } else {
            MARKS_FORMAT
        }
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let format = match bytes.first().copied() {
            Some(format @ MARKS_FORMAT_SOURCES..=MARKS_FORMAT_PLACEMENT) => format,
            Some(_) | None => MARKS_FORMAT,
        };
        let mut reader = open_record(format, bytes)?;
        let mut marks = Marks::default();
        for _ in 0..reader.length_prefix()? {
            let consumer = read_consumer(&mut reader)?;
            marks.cursors.insert(consumer, Position(reader.varint()?));
        }
        marks.received = read_origins(&mut reader)?;
        marks.freeze = match reader.u8()? {
            0 => None,
            1 => Some(Freeze {
                epoch: reader.varint()?,
                target: read_region(&mut reader)?,
                position: Position(reader.varint()?),
                closed: Hlc(reader.varint()?),
            }),
            _ => return Err(DecodeError::Unknown("freeze")),
        };
        if format >= MARKS_FORMAT_SOURCES {
            for _ in 0..reader.length_prefix()? {
                let source = PartitionId(reader.varint()?);
                marks.source_positions.insert(source, Position(reader.varint()?));
            }
        }
        if format >= MARKS_FORMAT_SPLIT {
            if read_flag(&mut reader)? {
                let parent = PartitionId(reader.varint()?);
                let position = Position(reader.varint()?);
                marks.birth = Some(Birth { parent, position, commit_ms: reader.varint()? });
            }
            if read_flag(&mut reader)? {
                marks.seal = Some(Seal {
                    key: reader.bytes()?.to_vec(),
                    children: [PartitionId(reader.varint()?), PartitionId(reader.varint()?)],
                    last: Hlc(reader.varint()?),
                    commit_ms: reader.varint()?,
                });
            }
        }
        if format >= MARKS_FORMAT_RESEND_LIMITS {
            marks.resend_limits = read_origins(&mut reader)?;
        }
        if format >= MARKS_FORMAT_GENERATIONS {
            marks.generations = Generations::decode(&mut reader)?;
        }
        if format >= MARKS_FORMAT_CHECKPOINTS {
            for _ in 0..reader.length_prefix()? {
                let CheckpointEntry(key, checkpoint) = CheckpointEntry::decode(&mut reader)?;
                marks.checkpoints.extend(checkpoint.map(|checkpoint| (key, checkpoint)));
            }
        }
        if format >= MARKS_FORMAT_JOB_FENCES {
            for _ in 0..reader.length_prefix()? {
                let fence = JobToken::decode(&mut reader)?;
                marks.job_fences.insert(fence.region, fence.number);
            }
            marks.keeps_tombstones = read_flag(&mut reader)?;
        }
        if format >= MARKS_FORMAT_ACKNOWLEDGED {
            for _ in 0..reader.length_prefix()? {
                let region =
                    u16::try_from(reader.varint()?).map_err(|_| DecodeError::Unknown("region"))?;
                marks.acknowledged.insert(region, Hlc(reader.varint()?));
            }
        }
        if format >= MARKS_FORMAT_REMOVED_SOURCES {
            for _ in 0..reader.length_prefix()? {
                marks.removed_sources.insert(PartitionId(reader.varint()?));
            }
        }
        if format >= MARKS_FORMAT_TIME_TO_LIVE {
            marks.time_to_live = TimeToLive::decode(&mut reader)?;
        }
        if format >= MARKS_FORMAT_PLACEMENT {
            marks.placement = Placement::decode(&mut reader)?;
        }
        reader.end()?;
        Ok(marks)
    }
}

fn put_origins(out: &mut Vec<u8>, origins: &AnnouncementsByOrigin) {
    put_varint(out, origins.len() as u64);
    origins.values().for_each(|origin| origin.encode(out));
}

fn read_origins(bytes: &mut Bytes<'_>) -> Result<AnnouncementsByOrigin, DecodeError> {
    let keyed = |origin: Announcement| ((origin.region, origin.partition), origin);
    (0..bytes.length_prefix()?).map(|_| Announcement::decode(bytes).map(keyed)).collect()
}
