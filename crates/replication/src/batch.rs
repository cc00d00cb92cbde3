//! The encoding of change batches and their acknowledgements.

use bytes::Bytes;
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_var};
use meridian_base::{NodeId, Position};
use meridian_geo::{Ack, ReplicationBatch};
use meridian_partition::Link;
use meridian_partition::transact::TokenRecord;

const FORMAT: u8 = 1;
/// A batch with token records, which exist only in clusters whose feature level allows them.
const FORMAT_WITH_TOKENS: u8 = 2;
/// Several batches, or their acknowledgements in the same order. An empty acknowledgement is a rejection.
const FORMAT_BUNDLE: u8 = 3;
/// A batch with its link and any number of token records. Requires `Feature::Fencing`.
const FORMAT_WITH_LINK: u8 = 4;
/// An acknowledgement to a Lost region, at the feature level of RPO limits.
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

/// A batch as it travels: with its place in a chain. A chain starts where everything before is
/// acknowledged; when one of its batches fails, the sender begins another.
#[derive(Debug, PartialEq, Eq)]
pub struct SequencedBatch {
    /// The chain; unlike every other one.
    pub chain: u64,
    /// The number in the chain, from 0.
    pub number: u64,
    /// Committed before the changes of this batch and of the later ones of its chain.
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
        put_var(&mut out, self.chain);
        put_var(&mut out, self.number);
        self.link.iter().for_each(|link| link.encode(&mut out));
        if format != FORMAT {
            put_var(&mut out, self.tokens.len() as u64);
            self.tokens.iter().for_each(|record| record.put(&mut out));
        }
        out.extend(self.batch.encode());
        Bytes::from(out)
    }

    /// Reads the sent form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let (format, chain, number) = (reader.u8()?, reader.var()?, reader.var()?);
        let link = (format == FORMAT_WITH_LINK).then(|| Link::decode(&mut reader)).transpose()?;
        let count = match format {
            FORMAT => 0,
            FORMAT_WITH_TOKENS | FORMAT_WITH_LINK => reader.len()?,
            _ => return Err(DecodeError::Unknown("parcel format")),
        };
        let tokens =
            (0..count).map(|_| TokenRecord::read(&mut reader)).collect::<Result<_, _>>()?;
        let batch = ReplicationBatch::decode(reader.rest())?;
        Ok(SequencedBatch { chain, number, tokens, batch, link })
    }

    /// True for items that are copied: they follow nothing and announce nothing.
    pub fn is_copy(&self) -> bool {
        self.batch.upto == Position(0) && self.batch.closed.is_none()
    }
}

/// An acknowledgement as it travels: with the node to which the next batch is better sent.
#[derive(Debug, PartialEq, Eq)]
pub struct BatchAck {
    pub ack: Ack,
    /// The node that leads where the changes went; none where it is not known.
    pub better: Option<NodeId>,
    /// The receiver has the sender's region as Lost, so this does not count towards an RPO limit.
    pub origin_is_lost: bool,
}

impl BatchAck {
    pub fn encode(&self) -> Bytes {
        let mut out = vec![if self.origin_is_lost { FORMAT_ACK_TO_LOST } else { FORMAT }];
        put_var(&mut out, self.better.map_or(0, |node| node.0));
        out.extend(self.ack.encode());
        Bytes::from(out)
    }

    /// Reads the sent form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let origin_is_lost = match reader.u8()? {
            FORMAT => false,
            FORMAT_ACK_TO_LOST => true,
            _ => return Err(DecodeError::Unknown("receipt format")),
        };
        let better = reader.var()?;
        let better = (better != 0).then_some(NodeId(better));
        Ok(BatchAck { ack: Ack::decode(reader.rest())?, better, origin_is_lost })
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
        let (parts, sample) = ([&b"ab"[..], b"", b"c"], b"\x03\x02ab\x00\x01c");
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
        for (better, origin_is_lost) in [(None, false), (Some(NodeId(5)), false), (None, true)] {
            let (table, partition) = (TableId(7), PartitionId(16));
            let ack = Ack { table, partition, upto: Position(9), closed: Hlc(90) };
            let sent = BatchAck { ack, better, origin_is_lost };
            lines += &format!("{}\n", sent.encode().escape_ascii());
            assert_eq!(BatchAck::decode(&sent.encode()), Ok(sent));
        }
        let recorded = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/samples/batches.txt"));
        assert!(recorded == lines, "batches.txt differs; the messages are now:\n{lines}");
    }
}
