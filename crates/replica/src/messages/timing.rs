//! The envelope in which an item request carries its trace context, and its response the time that it took.
//!
//! A response has an envelope only if its request had one, and only such a response may be `Overloaded`.
//! Release 0.6.0 sends no envelope until it is connected to the receiver.

use meridian_api::timing::Phases;
use meridian_api::trace::TraceContext;
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint};
use std::time::Duration;

/// The first byte of an envelope. It must differ from the formats in `items::codec`.
const FORMAT: u8 = 4;

/// The prefix of an encoded request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Envelope {
    pub trace: Option<TraceContext>,
}

impl Envelope {
    pub fn wrap(self, request: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(request.len() + 2);
        out.push(FORMAT);
        put_bytes(&mut out, self.trace.map(|it| it.to_string()).unwrap_or_default().as_bytes());
        out.extend_from_slice(request);
        out
    }

    pub fn split(bytes: &[u8]) -> Result<(Option<Envelope>, &[u8]), DecodeError> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != FORMAT {
            return Ok((None, bytes));
        }
        Ok((Some(Envelope { trace: reader.str()?.parse().ok() }), reader.rest()))
    }
}

/// The bytes that precede an encoded response.
pub fn encode_phases(Phases { queued, forwarded, raft, disk }: Phases) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    out.push(FORMAT);
    for time in [queued, forwarded, raft, disk] {
        put_varint(&mut out, u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
    }
    out
}

/// Separates the phases, which are zero if there are none, from an encoded response.
pub fn split_phases(bytes: &[u8]) -> Result<(Phases, &[u8]), DecodeError> {
    let mut reader = Reader::new(bytes);
    if reader.u8()? != FORMAT {
        return Ok((Phases::default(), bytes));
    }
    let mut next = || reader.varint().map(Duration::from_micros);
    let phases = Phases { queued: next()?, forwarded: next()?, raft: next()?, disk: next()? };
    Ok((phases, reader.rest()))
}
