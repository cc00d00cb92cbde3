//! The encoding of change batches and their acknowledgements.

use bytes::Bytes;
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint};
use meridian_base::{NodeId, Position};
use meridian_geo::{Ack, ReplicationBatch};
use meridian_partition::Link;
use meridian_partition::transact::TokenRecord;

const FORMAT: u8 = 1;
/// A batch with token records.
const FORMAT_WITH_TOKENS: u8 = 2;
/// Several batches, or their acknowledgements in the same order. An empty acknowledgement is a rejection.
const FORMAT_BUNDLE: u8 = 3;
/// A batch with its link and any number of token records.
const FORMAT_WITH_LINK: u8 = 4;
/// An acknowledgement to a Lost region.
const FORMAT_ACK_TO_LOST: u8 = 2;

pub fn encode_bundle<'a>(parts: impl Iterator<Item = &'a [u8]>) -> Bytes {
    let mut out = vec![FORMAT_BUNDLE];
    parts.for_each(|part| put_bytes(&mut out, part));
    Bytes::from(out)
}

/// `None` if the message is not a bundle.
pub fn decode_bundle(bytes: &[u8]) -> Option<Result<Vec<&[u8]>, DecodeError>> {
    let mut reader = Reader::new(bytes.strip_prefix(&[FORMAT_BUNDLE])?);
    let mut parts = Vec::new();
    while !reader.is_empty() {
        match reader.bytes() {
            Ok(part) => parts.push(part),
            Err(error) => return Some(Err(error)),
        }
    }
    Some(Ok(parts))
}

/// A batch with its position in a chain. A chain starts when all earlier batches are acknowledged. If one of its
/// batches fails, the sender begins a new chain.
#[derive(Debug, PartialEq, Eq)]
pub struct SequencedBatch {
    /// The unique id of the chain.
    pub chain: u64,
    /// The sequence number within the chain, starting at 0.
    pub number: u64,
    /// Token records, which must be committed before the changes of this batch and of the later batches of its chain.
    pub tokens: Vec<TokenRecord>,
    pub batch: ReplicationBatch,
    pub link: Option<Link>,
}

impl SequencedBatch {
    pub fn encode(&self) -> Bytes {
        let format = match self.link {
            Some(_) => FORMAT_WITH_LINK,
            None if self.tokens.is_empty() => FORMAT,
            None => FORMAT_WITH_TOKENS,
        };
        let mut out = vec![format];
        put_varint(&mut out, self.chain);
        put_varint(&mut out, self.number);
        self.link.iter().for_each(|link| link.encode(&mut out));
        if format != FORMAT {
            put_varint(&mut out, self.tokens.len() as u64);
            self.tokens.iter().for_each(|record| record.put(&mut out));
        }
        out.extend(self.batch.encode());
        Bytes::from(out)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let format = reader.u8()?;
        let chain = reader.varint()?;
        let number = reader.varint()?;
        let link = (format == FORMAT_WITH_LINK).then(|| Link::decode(&mut reader)).transpose()?;
        let count = match format {
            FORMAT => 0,
            FORMAT_WITH_TOKENS | FORMAT_WITH_LINK => reader.length_prefix()?,
            _ => return Err(DecodeError::Unknown("parcel format")),
        };
        let tokens =
            (0..count).map(|_| TokenRecord::read(&mut reader)).collect::<Result<_, _>>()?;
        let batch = ReplicationBatch::decode(reader.rest())?;
        Ok(SequencedBatch { chain, number, tokens, batch, link })
    }

    /// Whether the batch belongs to a backfill or a relay. Such a batch has no log positions and no closed timestamp.
    pub fn is_copy(&self) -> bool {
        self.batch.upto == Position(0) && self.batch.closed.is_none()
    }
}

/// An acknowledgement, with a routing hint for the next batch.
#[derive(Debug, PartialEq, Eq)]
pub struct BatchAck {
    pub ack: Ack,
    /// The leader of the partition that received the changes, if it is known.
    pub leader_hint: Option<NodeId>,
    /// The receiver considers the sender's region Lost, so the acknowledgement does not count towards an RPO limit.
    pub origin_is_lost: bool,
}

impl BatchAck {
    pub fn encode(&self) -> Bytes {
        let mut out = vec![if self.origin_is_lost { FORMAT_ACK_TO_LOST } else { FORMAT }];
        put_varint(&mut out, self.leader_hint.map_or(0, |node| node.0));
        out.extend(self.ack.encode());
        Bytes::from(out)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let origin_is_lost = match reader.u8()? {
            FORMAT => false,
            FORMAT_ACK_TO_LOST => true,
            _ => return Err(DecodeError::Unknown("receipt format")),
        };
        let leader_hint = reader.varint()?;
        let leader_hint = (leader_hint != 0).then_some(NodeId(leader_hint));
        Ok(BatchAck { ack: Ack::decode(reader.rest())?, leader_hint, origin_is_lost })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::{Hlc, PartitionId, RegionId, TableId, Version};
    use meridian_partition::transact::Token;

    fn batch(tokens: Vec<TokenRecord>) -> SequencedBatch {
        let batch = ReplicationBatch {
            table: TableId(7),
            region: RegionId::new(2),
            partition: PartitionId(16),
            incarnation: meridian_base::Incarnation(3),
            start: vec![0x40],
            end: Some(vec![0x80]),
            after: Position(4),
            upto: Position(9),
            // The sample of the crate `geo` has changes.
            changes: Vec::new(),
            closed: Some(Hlc(90)),
            stable: Hlc(45),
            late: true,
            sent_ms: 70,
        };
        SequencedBatch { chain: 8, number: 5, tokens, batch, link: None }
    }

    #[test]
    fn a_bundle_matches_its_sample() {
        let parts = [&b"ab"[..], b"", b"c"];
        let sample = b"\x03\x02ab\x00\x01c";
        assert_eq!(encode_bundle(parts.into_iter()), &sample[..]);
        assert_eq!(decode_bundle(sample), Some(Ok(parts.to_vec())));
        assert!(decode_bundle(&sample[..3]).unwrap().is_err());
        assert_eq!(decode_bundle(&batch(Vec::new()).encode()), None);
    }

    #[test]
    fn a_batch_with_a_link_matches_its_sample() {
        let link = Some(Link { sender: (2, 0), receiver: (1, 9) });
        let sent = SequencedBatch { link, ..batch(Vec::new()) };
        assert_eq!(sent.encode(), [vec![4, 8, 5, 2, 0, 1, 9, 0], sent.batch.encode()].concat());
        assert_eq!(SequencedBatch::decode(&sent.encode()), Ok(sent));
    }

    /// Nodes of different releases exchange these bytes, so a recorded line never changes.
    #[test]
    fn batches_and_acknowledgements_match_their_samples() {
        let token = Token { token: "token".to_owned(), fingerprint: 33 };
        let version = Version { hlc: Hlc(80), region: RegionId::new(2) };
        let record = TokenRecord { token, key: vec![5], version, expires_ms: 99 };
        let mut lines = String::new();
        for sent in [batch(Vec::new()), batch(vec![record])] {
            lines += &format!("{}\n", sent.encode().escape_ascii());
            assert_eq!(SequencedBatch::decode(&sent.encode()), Ok(sent));
        }
        for (leader_hint, origin_is_lost) in [(None, false), (Some(NodeId(5)), false), (None, true)]
        {
            let table = TableId(7);
            let partition = PartitionId(16);
            let ack = Ack { table, partition, upto: Position(9), closed: Hlc(90) };
            let sent = BatchAck { ack, leader_hint, origin_is_lost };
            lines += &format!("{}\n", sent.encode().escape_ascii());
            assert_eq!(BatchAck::decode(&sent.encode()), Ok(sent));
        }
        let recorded = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/samples/batches.txt"));
        assert!(recorded == lines, "batches.txt differs; the messages are now:\n{lines}");
    }
}
