//! A search of a vector index and its results, with the forms in which nodes exchange them.
//!
//! Tested by the samples in `replica::messages`.

use super::nearest::{Cost, Query};
use crate::record::read_flag;
use crate::request::codec::{put_condition, read_condition};
use meridian_base::change::{put_optional_bytes, read_optional_bytes};
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint};
use meridian_base::limits::SEARCH_RESPONSE_BYTES_MAX;
use meridian_expression::Condition;
use meridian_model::vector_index::{pack, unpack};
use meridian_model::{DistanceFunction, KeyRange};

const FORMAT: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchRequest {
    /// The keys of the entries to search.
    pub range: KeyRange,
    pub query: Query,
    pub top_k: usize,
    pub is_exact: bool,
    /// Whether the request continues a scan, in which case the cache is not used.
    pub is_resumed: bool,
    /// All inline filters of the index. The condition names no other attribute.
    pub inline_filters: Vec<String>,
    pub condition: Option<Condition>,
    /// The attributes of the entries to return. If there are none, all but the vector are returned.
    pub attributes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hit {
    pub cost: Cost,
    pub key: Vec<u8>,
    /// The encoded entry, or `None` if it does not fit into a response together with the nearer hits.
    pub item: Option<Vec<u8>>,
}

/// The nearest entries in a part of the requested range.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SearchPage {
    /// In order of cost, and then of key.
    pub hits: Vec<Hit>,
    /// The first key of the partition that has not been searched.
    pub resume: Option<Vec<u8>>,
}

impl SearchPage {
    /// Adds the hits of other keys, and keeps the nearest.
    pub fn merge(&mut self, hits: Vec<Hit>, top_k: usize) {
        self.hits.extend(hits);
        self.hits.sort_by(|a, b| (a.cost, &a.key).cmp(&(b.cost, &b.key)));
        self.hits.truncate(top_k);
        let mut bytes = 0;
        for hit in &mut self.hits {
            bytes += hit.item.as_ref().map_or(0, Vec::len);
            hit.item.take_if(|_| bytes > SEARCH_RESPONSE_BYTES_MAX);
        }
    }

    /// The size of the items.
    pub fn bytes(&self) -> usize {
        self.hits.iter().flat_map(|hit| &hit.item).map(Vec::len).sum()
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        put_varint(&mut out, self.hits.len() as u64);
        for hit in &self.hits {
            put_varint(&mut out, hit.cost.0.to_bits());
            put_bytes(&mut out, &hit.key);
            put_optional_bytes(&mut out, hit.item.as_deref());
        }
        put_optional_bytes(&mut out, self.resume.as_deref());
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open(bytes)?;
        let mut hits = Vec::new();
        for _ in 0..reader.length_prefix()? {
            hits.push(Hit {
                cost: Cost(f64::from_bits(reader.varint()?)),
                key: reader.bytes()?.to_vec(),
                item: read_optional(&mut reader)?,
            });
        }
        let resume = read_optional(&mut reader)?;
        reader.end().map(|()| SearchPage { hits, resume })
    }
}

impl SearchRequest {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        put_bytes(&mut out, &self.range.start);
        put_optional_bytes(&mut out, self.range.end.as_deref());
        put_bytes(&mut out, self.query.distance().name().as_bytes());
        put_bytes(&mut out, &pack(self.query.vector()));
        put_varint(&mut out, self.top_k as u64);
        out.extend([self.is_exact, self.is_resumed].map(u8::from));
        for names in [&self.inline_filters, &self.attributes] {
            put_varint(&mut out, names.len() as u64);
            names.iter().for_each(|name| put_bytes(&mut out, name.as_bytes()));
        }
        put_condition(&mut out, self.condition.as_ref());
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open(bytes)?;
        let range = KeyRange { start: reader.bytes()?.to_vec(), end: read_optional(&mut reader)? };
        let distance = DistanceFunction::from_name(reader.str()?);
        let vector = reader.bytes()?;
        let query = distance.and_then(|distance| Query::new(distance, unpack(vector).collect()));
        let request = SearchRequest {
            range,
            query: query.ok_or(DecodeError::Unknown("search vector"))?,
            top_k: u8::try_from(reader.varint()?)
                .map_err(|_| DecodeError::Unknown("count"))?
                .into(),
            is_exact: read_flag(&mut reader)?,
            is_resumed: read_flag(&mut reader)?,
            inline_filters: read_names(&mut reader)?,
            attributes: read_names(&mut reader)?,
            condition: read_condition(&mut reader)?,
        };
        reader.end().map(|()| request)
    }
}

fn open(bytes: &[u8]) -> Result<Reader<'_>, DecodeError> {
    let mut reader = Reader::new(bytes);
    if reader.u8()? == FORMAT { Ok(reader) } else { Err(DecodeError::Unknown("search format")) }
}

fn read_optional(reader: &mut Reader<'_>) -> Result<Option<Vec<u8>>, DecodeError> {
    Ok(read_optional_bytes(reader)?.map(Vec::from))
}

fn read_names(reader: &mut Reader<'_>) -> Result<Vec<String>, DecodeError> {
    (0..reader.length_prefix()?).map(|_| reader.str().map(str::to_owned)).collect()
}
