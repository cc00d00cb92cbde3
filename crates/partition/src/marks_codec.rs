//! The stored form of a partition's marks. Each format extends the one before, and the oldest that suffices is written.
//!
//! Tested by `record/tests.rs` and the samples.

use crate::checkpoint::CheckpointEntry;
use crate::consumer_view::{put_reader, read_reader};
use crate::generations::Generations;
use crate::header::{Birth, ByOrigin, Freeze, Marks, Seal};
use crate::record::{checked, read_flag, unchecked, unfinished};
use meridian_base::change::{Received, read_region};
use meridian_base::codec::{DecodeError, Reader as Bytes, put_bytes, put_var};
use meridian_base::{Hlc, JobToken, PartitionId, Position};

const MARKS_FORMAT: u8 = 1;
/// With what was fed at the end; written only where there is some.
const MARKS_FORMAT_FED: u8 = 2;
/// With the birth and the seal after that; written only where there is one of them.
const MARKS_FORMAT_SPLIT: u8 = 3;
/// With the resend limits after that; written only where there are some.
const MARKS_FORMAT_RESEND_LIMITS: u8 = 4;
/// With the generations after that; written only once they have been recorded.
const MARKS_FORMAT_GENERATIONS: u8 = 5;
/// With the checkpoints after that; written only if there are some.
const MARKS_FORMAT_CHECKPOINTS: u8 = 6;
/// With the fences of jobs and `keeps_tombstones` after that; written only if either is set.
const MARKS_FORMAT_JOB_FENCES: u8 = 7;
/// With the acknowledged timestamps after that; written only if there are some.
const MARKS_FORMAT_ACKNOWLEDGED: u8 = 8;
/// With the removed sources after that; written only if there are some.
const MARKS_FORMAT_REMOVED_SOURCES: u8 = 9;

impl Marks {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = unfinished(64);
        put_var(&mut body, self.cursors.len() as u64);
        for (reader, position) in &self.cursors {
            put_reader(&mut body, *reader);
            put_var(&mut body, position.0);
        }
        put_origins(&mut body, &self.received);
        match self.freeze {
            None => body.push(0),
            Some(freeze) => {
                body.push(1);
                put_var(&mut body, freeze.epoch);
                put_var(&mut body, u64::from(freeze.target.to_u32()));
                put_var(&mut body, freeze.position.0);
                put_var(&mut body, freeze.closed.0);
            }
        }
        let format = self.oldest_format();
        if format == MARKS_FORMAT {
            return checked(format, body);
        }
        put_var(&mut body, self.fed.len() as u64);
        for (source, position) in &self.fed {
            put_var(&mut body, source.0);
            put_var(&mut body, position.0);
        }
        if format == MARKS_FORMAT_FED {
            return checked(format, body);
        }
        body.push(u8::from(self.birth.is_some()));
        if let Some(Birth { parent, position, commit_ms }) = self.birth {
            [parent.0, position.0, commit_ms].into_iter().for_each(|part| put_var(&mut body, part));
        }
        body.push(u8::from(self.seal.is_some()));
        if let Some(Seal { key, children: [left, right], last, commit_ms }) = &self.seal {
            put_bytes(&mut body, key);
            [left.0, right.0, last.0, *commit_ms]
                .into_iter()
                .for_each(|part| put_var(&mut body, part));
        }
        if format >= MARKS_FORMAT_RESEND_LIMITS {
            put_origins(&mut body, &self.resend_limits);
        }
        if format >= MARKS_FORMAT_GENERATIONS {
            self.generations.encode(&mut body);
        }
        if format >= MARKS_FORMAT_CHECKPOINTS {
            put_var(&mut body, self.checkpoints.len() as u64);
            for (key, checkpoint) in &self.checkpoints {
                CheckpointEntry(*key, Some(*checkpoint)).encode(&mut body);
            }
        }
        if format >= MARKS_FORMAT_JOB_FENCES {
            put_var(&mut body, self.job_fences.len() as u64);
            for (&region, &number) in &self.job_fences {
                JobToken { region, number }.encode(&mut body);
            }
            body.push(u8::from(self.keeps_tombstones));
        }
        if format >= MARKS_FORMAT_ACKNOWLEDGED {
            put_var(&mut body, self.acknowledged.len() as u64);
            for (region, closed) in &self.acknowledged {
                put_var(&mut body, u64::from(*region));
                put_var(&mut body, closed.0);
            }
        }
        if format >= MARKS_FORMAT_REMOVED_SOURCES {
            put_var(&mut body, self.removed_sources.len() as u64);
            self.removed_sources.iter().for_each(|source| put_var(&mut body, source.0));
        }
        checked(format, body)
    }

    /// The oldest format that can represent these marks.
    fn oldest_format(&self) -> u8 {
        if !self.removed_sources.is_empty() {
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
        } else if !self.fed.is_empty() {
            MARKS_FORMAT_FED
        } else {
            MARKS_FORMAT
        }
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let format = match bytes.first().copied() {
            Some(format @ MARKS_FORMAT_FED..=MARKS_FORMAT_REMOVED_SOURCES) => format,
            Some(_) | None => MARKS_FORMAT,
        };
        let mut reader = unchecked(format, bytes)?;
        let mut marks = Marks::default();
        for _ in 0..reader.len()? {
            let who = read_reader(&mut reader)?;
            marks.cursors.insert(who, Position(reader.var()?));
        }
        marks.received = read_origins(&mut reader)?;
        marks.freeze = match reader.u8()? {
            0 => None,
            1 => Some(Freeze {
                epoch: reader.var()?,
                target: read_region(&mut reader)?,
                position: Position(reader.var()?),
                closed: Hlc(reader.var()?),
            }),
            _ => return Err(DecodeError::Unknown("freeze")),
        };
        if format >= MARKS_FORMAT_FED {
            for _ in 0..reader.len()? {
                let source = PartitionId(reader.var()?);
                marks.fed.insert(source, Position(reader.var()?));
            }
        }
        if format >= MARKS_FORMAT_SPLIT {
            if read_flag(&mut reader)? {
                let (parent, position) = (PartitionId(reader.var()?), Position(reader.var()?));
                marks.birth = Some(Birth { parent, position, commit_ms: reader.var()? });
            }
            if read_flag(&mut reader)? {
                marks.seal = Some(Seal {
                    key: reader.bytes()?.to_vec(),
                    children: [PartitionId(reader.var()?), PartitionId(reader.var()?)],
                    last: Hlc(reader.var()?),
                    commit_ms: reader.var()?,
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
            for _ in 0..reader.len()? {
                let CheckpointEntry(key, checkpoint) = CheckpointEntry::decode(&mut reader)?;
                marks.checkpoints.extend(checkpoint.map(|it| (key, it)));
            }
        }
        if format >= MARKS_FORMAT_JOB_FENCES {
            for _ in 0..reader.len()? {
                let fence = JobToken::decode(&mut reader)?;
                marks.job_fences.insert(fence.region, fence.number);
            }
            marks.keeps_tombstones = read_flag(&mut reader)?;
        }
        if format >= MARKS_FORMAT_ACKNOWLEDGED {
            for _ in 0..reader.len()? {
                let region =
                    u16::try_from(reader.var()?).map_err(|_| DecodeError::Unknown("region"))?;
                marks.acknowledged.insert(region, Hlc(reader.var()?));
            }
        }
        if format >= MARKS_FORMAT_REMOVED_SOURCES {
            for _ in 0..reader.len()? {
                marks.removed_sources.insert(PartitionId(reader.var()?));
            }
        }
        reader.end()?;
        Ok(marks)
    }
}

fn put_origins(out: &mut Vec<u8>, origins: &ByOrigin) {
    put_var(out, origins.len() as u64);
    origins.values().for_each(|origin| origin.encode(out));
}

fn read_origins(bytes: &mut Bytes<'_>) -> Result<ByOrigin, DecodeError> {
    let keyed = |origin: Received| ((origin.region, origin.partition), origin);
    (0..bytes.len()?).map(|_| Received::decode(bytes).map(keyed)).collect()
}
