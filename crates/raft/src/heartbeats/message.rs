//! The encoding of a batch of heartbeats and of its response.

use crate::codec::FORMAT;
use bytes::Bytes;
use meridian_base::GroupId;
use meridian_base::codec::{DecodeError, Reader, put_varint};

/// States that the sender leads a group in a term, and that it has applied the entry at a log index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct GroupHeartbeat {
    pub(super) group: GroupId,
    pub(super) term: u64,
    pub(super) applied: u64,
}

fn content(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    bytes.strip_prefix(&[FORMAT]).ok_or(DecodeError::Unknown("format"))
}

pub(super) fn encode_beats(beats: impl Iterator<Item = GroupHeartbeat>) -> Bytes {
    let mut out = vec![FORMAT];
    for beat in beats {
        for number in [beat.group.to_u64(), beat.term, beat.applied] {
            put_varint(&mut out, number);
        }
    }
    Bytes::from(out)
}

pub(super) fn decode_beats(bytes: &[u8]) -> Result<Vec<GroupHeartbeat>, DecodeError> {
    let mut reader = Reader::new(content(bytes)?);
    let mut beats = Vec::new();
    while !reader.is_empty() {
        let group = GroupId::from_u64(reader.varint()?);
        beats.push(GroupHeartbeat { group, term: reader.varint()?, applied: reader.varint()? });
    }
    Ok(beats)
}

/// One byte per heartbeat, in the order of the batch.
pub(super) fn encode_confirmations(confirmations: impl Iterator<Item = bool>) -> Bytes {
    std::iter::once(FORMAT).chain(confirmations.map(u8::from)).collect()
}

pub(super) fn decode_confirmations(bytes: &[u8], beats: usize) -> Result<Vec<bool>, DecodeError> {
    let confirmations = content(bytes)?;
    if confirmations.len() != beats {
        return Err(DecodeError::Unknown("number of confirmations"));
    }
    Ok(confirmations.iter().map(|byte| *byte == 1).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::PartitionId;

    /// Nodes of different releases exchange these bytes, so they never change.
    #[test]
    fn batches_and_responses_match_their_samples() {
        let beat = |id, applied| GroupHeartbeat {
            group: GroupId::Partition(PartitionId(id)),
            term: 2,
            applied,
        };
        let beats = [beat(16, 5), beat(17, 300)];
        let sample = b"\x01\x10\x02\x05\x11\x02\xac\x02";
        assert_eq!(encode_beats(beats.into_iter()), &sample[..]);
        assert_eq!(decode_beats(sample), Ok(beats.to_vec()));
        assert!(decode_beats(&sample[..6]).is_err());
        assert_eq!(encode_confirmations([true, false].into_iter()), &b"\x01\x01\x00"[..]);
        assert_eq!(decode_confirmations(b"\x01\x01\x00", 2), Ok(vec![true, false]));
        assert!(decode_confirmations(b"\x01\x01", 2).is_err());
    }
}
