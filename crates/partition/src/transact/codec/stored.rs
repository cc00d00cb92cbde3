//! The encoding of intents and decisions, in the engine and in commands.
//!
//! Tested by `transact/tests.rs` and the samples.

use super::{
    put_list, put_participant, put_token, put_transaction_ref, read_list, read_participant,
    read_token, read_transaction_ref,
};
use crate::record::{begin_record, finish_record, open_record, read_flag};
use crate::transact::{Decision, IntendedWrite, Intent, Token};
use meridian_base::Hlc;
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint};

const INTENT_FORMAT_WITH_VERSION: u8 = 4;
const INTENT_FORMAT_WITH_TOKEN: u8 = 3;
const INTENT_FORMAT: u8 = 2;
const INTENT_FORMAT_WITHOUT_TIME: u8 = 1;
const DECISION_FORMAT: u8 = 1;

/// The tags of the write in an intent.
mod intent_tag {
    pub const UNCHANGED: u8 = 0;
    pub const DELETE: u8 = 1;
    pub const PUT: u8 = 2;
}

impl Intent {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = begin_record(64);
        self.put(&mut body);
        finish_record(self.format(), body)
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let format = *bytes.first().ok_or(DecodeError::Short)?;
        let mut reader = open_record(format, bytes)?;
        let intent = Intent::read(&mut reader, format)?;
        reader.end()?;
        Ok(intent)
    }

    /// The oldest format that can represent the intent, in the engine and in commands. Never 0.
    pub(crate) fn format(&self) -> u8 {
        match (self.version, &self.token) {
            (Some(_), _) => INTENT_FORMAT_WITH_VERSION,
            (None, Some(_)) => INTENT_FORMAT_WITH_TOKEN,
            (None, None) => INTENT_FORMAT,
        }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_transaction_ref(out, self.transaction);
        match &self.intended {
            IntendedWrite::Unchanged => out.push(intent_tag::UNCHANGED),
            IntendedWrite::NewState(None) => out.push(intent_tag::DELETE),
            IntendedWrite::NewState(Some((image, bytes))) => {
                out.push(intent_tag::PUT);
                put_bytes(out, image);
                put_varint(out, *bytes);
            }
        }
        put_varint(out, self.prepared_ms);
        if let Some(version) = self.version {
            put_varint(out, version.0);
            out.push(u8::from(self.token.is_some()));
        }
        if let Some(token) = &self.token {
            token.put(out);
        }
    }

    /// Reads an intent. If its format has no prepare time, the start of the transaction is used instead.
    pub(crate) fn read(reader: &mut Reader<'_>, format: u8) -> Result<Self, DecodeError> {
        let transaction = read_transaction_ref(reader)?;
        let intended = match reader.u8()? {
            intent_tag::UNCHANGED => IntendedWrite::Unchanged,
            intent_tag::DELETE => IntendedWrite::NewState(None),
            intent_tag::PUT => {
                IntendedWrite::NewState(Some((reader.shared_bytes()?, reader.varint()?)))
            }
            _ => return Err(DecodeError::Unknown("intent")),
        };
        let (prepared_ms, version, has_token) = match format {
            // Format 1 lacks the time of the prepare.
            INTENT_FORMAT_WITHOUT_TIME => (transaction.began_ms, None, false),
            INTENT_FORMAT => (reader.varint()?, None, false),
            INTENT_FORMAT_WITH_TOKEN => (reader.varint()?, None, true),
            INTENT_FORMAT_WITH_VERSION => {
                (reader.varint()?, Some(Hlc(reader.varint()?)), read_flag(reader)?)
            }
            _ => return Err(DecodeError::Unknown("format")),
        };
        let token = has_token.then(|| Token::read(reader)).transpose()?;
        Ok(Intent { transaction, intended, prepared_ms, version, token })
    }
}

impl Decision {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = begin_record(64);
        self.put(&mut body);
        finish_record(DECISION_FORMAT, body)
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_record(DECISION_FORMAT, bytes)?;
        let decision = Decision::read(&mut reader)?;
        reader.end()?;
        Ok(decision)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.committed));
        put_varint(out, self.at_ms);
        put_token(out, self.token.as_ref());
        put_list(out, &self.participants, |out, participant| put_participant(out, *participant));
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Decision {
            committed: read_flag(reader)?,
            at_ms: reader.varint()?,
            token: read_token(reader)?,
            participants: read_list(reader, read_participant)?,
        })
    }
}
