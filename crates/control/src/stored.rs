//! The encoding of commands, results and states: a format version byte followed by JSON.
//!
//! The control groups see only a few commands per second, so readable log entries matter more than
//! compact ones. The modules below define the JSON form of ids, ranges and schemas, which do not
//! derive serde themselves.
//!
//! # Invariants
//!
//! - A version that was ever written keeps a reader here and a sample file under `samples/`.
//! - Equal values have equal bytes: every map is ordered.
//!
//! Tested by `tests.rs` over the committed samples.

use meridian_base::codec::DecodeError;
use meridian_base::hex::{decode as from_hex, encode as to_hex};
use meridian_base::{BackupId, LogIndex, NodeId, PartitionId, RegionId, TableId};
use meridian_model::{
    DistanceFunction, GlobalIndex, IndexProjection, KeyAttribute, KeyAttributes, KeyKind, KeyRange,
    KeySchema, LocalIndex, VectorSpec,
};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;

/// The format that this release writes.
pub const FORMAT_VERSION: u8 = 1;
/// The format of a global state with identities.
pub(crate) const WITH_IDENTITIES: u8 = 2;
/// The format of a global state that has a feature level.
pub(crate) const WITH_FEATURE_LEVEL: u8 = 3;

/// Values with a versioned byte form; [`stored!`] implements it.
pub trait Stored: Sized {
    /// Writes the current format.
    fn encode(&self) -> Vec<u8>;

    /// Reads any format that was ever written.
    fn decode(bytes: &[u8]) -> Result<Self, DecodeError>;
}

/// Implements [`Stored`] with non-generic functions. The JSON code is large, and would otherwise be compiled again
/// in every crate that calls it.
macro_rules! stored {
    ($name:ident) => {
        impl $crate::stored::Stored for $name {
            fn encode(&self) -> Vec<u8> {
                $crate::stored::encode(self)
            }
            fn decode(bytes: &[u8]) -> Result<Self, meridian_base::codec::DecodeError> {
                $crate::stored::decode(bytes)
            }
        }
    };
}
pub(crate) use stored;

pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_as(FORMAT_VERSION, value)
}

pub(crate) fn encode_as<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    let mut out = vec![version];
    serde_json::to_writer(&mut out, value)
        .expect("control types have text keys, and a Vec takes any bytes");
    out
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_upto(FORMAT_VERSION, bytes)
}

/// Reads every version up to `newest`. The versions differ only in which fields may be present.
pub(crate) fn decode_upto<T: DeserializeOwned>(newest: u8, bytes: &[u8]) -> Result<T, DecodeError> {
    match bytes.split_first() {
        None => Err(DecodeError::Short),
        Some((version, json)) if (FORMAT_VERSION..=newest).contains(version) => {
            serde_json::from_slice(json).map_err(|_| DecodeError::Unknown("control value"))
        }
        Some(_) => Err(DecodeError::Unknown("control format version")),
    }
}

/// For fields that are omitted until they are used, so that the bytes of other values do not change.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Ids that JSON holds as a number, and as text where they are keys.
pub(crate) trait StoredId: Copy + Ord {
    fn to_raw(self) -> u64;
    fn from_raw(raw: u64) -> Option<Self>;
}

macro_rules! stored_id {
    ($($name:ident),*) => {$(
        impl StoredId for $name {
            fn to_raw(self) -> u64 {
                self.0
            }
            fn from_raw(raw: u64) -> Option<Self> {
                Some($name(raw))
            }
        }
    )*};
}
stored_id!(NodeId, TableId, PartitionId, LogIndex, BackupId);

impl StoredId for RegionId {
    fn to_raw(self) -> u64 {
        u64::from(self.to_u32())
    }
    fn from_raw(raw: u64) -> Option<Self> {
        u32::try_from(raw).ok().map(RegionId::from_u32)
    }
}

fn read_id<T: StoredId, E: Error>(raw: u64) -> Result<T, E> {
    T::from_raw(raw).ok_or_else(|| E::custom("id out of range"))
}

/// One id.
pub(crate) mod id {
    use super::*;

    pub fn serialize<T: StoredId, S: Serializer>(id: &T, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_u64(id.to_raw())
    }

    pub fn deserialize<'d, T: StoredId, D: Deserializer<'d>>(d: D) -> Result<T, D::Error> {
        read_id(u64::deserialize(d)?)
    }
}

/// An optional id.
pub(crate) mod id_option {
    use super::*;

    pub fn serialize<T: StoredId, S: Serializer>(id: &Option<T>, s: S) -> Result<S::Ok, S::Error> {
        id.map(T::to_raw).serialize(s)
    }

    pub fn deserialize<'d, T: StoredId, D: Deserializer<'d>>(d: D) -> Result<Option<T>, D::Error> {
        Option::<u64>::deserialize(d)?.map(read_id).transpose()
    }
}

/// A list of ids.
pub(crate) mod id_list {
    use super::*;

    pub fn serialize<T: StoredId, S: Serializer>(ids: &[T], s: S) -> Result<S::Ok, S::Error> {
        s.collect_seq(ids.iter().map(|id| id.to_raw()))
    }

    pub fn deserialize<'d, T: StoredId, D: Deserializer<'d>>(d: D) -> Result<Vec<T>, D::Error> {
        Vec::<u64>::deserialize(d)?.into_iter().map(read_id).collect()
    }
}

/// Two ids.
pub(crate) mod id_pair {
    use super::*;

    pub fn serialize<T: StoredId, S: Serializer>(ids: &[T; 2], s: S) -> Result<S::Ok, S::Error> {
        id_list::serialize(ids, s)
    }

    pub fn deserialize<'d, T: StoredId, D: Deserializer<'d>>(d: D) -> Result<[T; 2], D::Error> {
        id_list::deserialize(d)?.try_into().map_err(|_| D::Error::custom("not two ids"))
    }
}

/// A map with ids as keys.
pub(crate) mod id_map {
    use super::*;

    pub fn serialize<'m, M, T, V, S>(map: &'m M, s: S) -> Result<S::Ok, S::Error>
    where
        &'m M: IntoIterator<Item = (&'m T, &'m V)>,
        T: StoredId + 'm,
        V: Serialize + 'm,
        S: Serializer,
    {
        s.collect_map(map.into_iter().map(|(id, value)| (id.to_raw(), value)))
    }

    pub fn deserialize<'d, M, T, V, D>(d: D) -> Result<M, D::Error>
    where
        M: FromIterator<(T, V)>,
        T: StoredId,
        V: Deserialize<'d>,
        D: Deserializer<'d>,
    {
        let map = BTreeMap::<u64, V>::deserialize(d)?;
        map.into_iter().map(|(raw, value)| Ok((read_id(raw)?, value))).collect()
    }
}

/// Bytes in hexadecimal.
pub(crate) mod hex {
    use super::*;

    pub fn serialize<S: Serializer>(bytes: &[u8], s: S) -> Result<S::Ok, S::Error> {
        s.serialize_str(&to_hex(bytes))
    }

    pub fn deserialize<'d, D: Deserializer<'d>>(d: D) -> Result<Vec<u8>, D::Error> {
        from_hex(&String::deserialize(d)?).ok_or_else(|| D::Error::custom("not hexadecimal"))
    }
}

/// A key range: its bounds in hexadecimal.
pub(crate) mod range {
    use super::*;

    #[derive(Serialize, Deserialize)]
    struct Bounds {
        start: String,
        end: Option<String>,
    }

    pub fn serialize<S: Serializer>(range: &KeyRange, s: S) -> Result<S::Ok, S::Error> {
        Bounds { start: to_hex(&range.start), end: range.end.as_deref().map(to_hex) }.serialize(s)
    }

    pub fn deserialize<'d, D: Deserializer<'d>>(d: D) -> Result<KeyRange, D::Error> {
        let bounds = Bounds::deserialize(d)?;
        let read = |text: &str| from_hex(text).ok_or_else(|| D::Error::custom("not hexadecimal"));
        Ok(KeyRange {
            start: read(&bounds.start)?,
            end: bounds.end.as_deref().map(read).transpose()?,
        })
    }
}

#[derive(Serialize, Deserialize)]
struct StoredAttribute {
    name: String,
    kind: String,
}

impl StoredAttribute {
    fn of(attribute: &KeyAttribute) -> Self {
        StoredAttribute { name: attribute.name.clone(), kind: attribute.kind.name().to_owned() }
    }

    fn read<E: Error>(self) -> Result<KeyAttribute, E> {
        let kind = KeyKind::from_name(&self.kind).ok_or_else(|| E::custom("not a key type"))?;
        Ok(KeyAttribute { name: self.name, kind })
    }
}

/// Attribute definitions.
pub(crate) mod attributes {
    use super::*;

    pub fn serialize<S: Serializer>(list: &[KeyAttribute], s: S) -> Result<S::Ok, S::Error> {
        s.collect_seq(list.iter().map(StoredAttribute::of))
    }

    pub fn deserialize<'d, D: Deserializer<'d>>(d: D) -> Result<Vec<KeyAttribute>, D::Error> {
        Vec::<StoredAttribute>::deserialize(d)?.into_iter().map(StoredAttribute::read).collect()
    }
}

/// A key schema.
pub(crate) mod key_schema {
    use super::*;

    #[derive(Serialize, Deserialize)]
    struct StoredSchema {
        partition: StoredAttribute,
        sort: Option<StoredAttribute>,
    }

    pub fn serialize<S: Serializer>(key: &KeySchema, s: S) -> Result<S::Ok, S::Error> {
        let partition = StoredAttribute::of(&key.partition);
        let sort = key.sort.as_ref().map(StoredAttribute::of);
        StoredSchema { partition, sort }.serialize(s)
    }

    pub fn deserialize<'d, D: Deserializer<'d>>(d: D) -> Result<KeySchema, D::Error> {
        let stored = StoredSchema::deserialize(d)?;
        let sort = stored.sort.map(StoredAttribute::read).transpose()?;
        Ok(KeySchema { partition: stored.partition.read()?, sort })
    }
}

#[derive(Serialize, Deserialize)]
enum StoredProjection {
    All,
    KeysOnly,
    Include(Vec<String>),
}

impl StoredProjection {
    fn of(projection: &IndexProjection) -> Self {
        match projection {
            IndexProjection::All => StoredProjection::All,
            IndexProjection::KeysOnly => StoredProjection::KeysOnly,
            IndexProjection::Include(names) => StoredProjection::Include(names.clone()),
        }
    }

    fn read(self) -> IndexProjection {
        match self {
            StoredProjection::All => IndexProjection::All,
            StoredProjection::KeysOnly => IndexProjection::KeysOnly,
            StoredProjection::Include(names) => IndexProjection::Include(names),
        }
    }
}

/// A global index.
pub(crate) mod global_index {
    use super::*;

    #[derive(Serialize, Deserialize)]
    struct StoredIndex {
        name: String,
        partition: Vec<StoredAttribute>,
        sort: Vec<StoredAttribute>,
        projection: StoredProjection,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        vector: Option<StoredVector>,
    }

    #[derive(Serialize, Deserialize)]
    struct StoredVector {
        attribute: String,
        dimensions: usize,
        distance: String,
        search_schema: Vec<StoredAttribute>,
    }

    pub fn serialize<S: Serializer>(index: &GlobalIndex, s: S) -> Result<S::Ok, S::Error> {
        let stored = StoredIndex {
            name: index.name.clone(),
            partition: index.keys.partition.iter().map(StoredAttribute::of).collect(),
            sort: index.keys.sort.iter().map(StoredAttribute::of).collect(),
            vector: index.vector.as_ref().map(|vector| StoredVector {
                attribute: vector.attribute.clone(),
                dimensions: vector.dimensions,
                distance: vector.distance.name().to_owned(),
                search_schema: vector.search_schema.iter().map(StoredAttribute::of).collect(),
            }),
            projection: StoredProjection::of(&index.projection),
        };
        stored.serialize(s)
    }

    pub fn deserialize<'d, D: Deserializer<'d>>(d: D) -> Result<GlobalIndex, D::Error> {
        let stored = StoredIndex::deserialize(d)?;
        let read = |list: Vec<StoredAttribute>| -> Result<Vec<KeyAttribute>, D::Error> {
            list.into_iter().map(StoredAttribute::read).collect()
        };
        let vector = |stored: StoredVector| -> Result<Box<VectorSpec>, D::Error> {
            let StoredVector { attribute, dimensions, distance, search_schema } = stored;
            let distance = DistanceFunction::from_name(&distance)
                .ok_or_else(|| serde::de::Error::custom("unknown distance function"))?;
            Ok(Box::new(VectorSpec {
                attribute,
                dimensions,
                distance,
                search_schema: read(search_schema)?,
            }))
        };
        Ok(GlobalIndex {
            vector: stored.vector.map(vector).transpose()?,
            name: stored.name,
            keys: KeyAttributes { partition: read(stored.partition)?, sort: read(stored.sort)? },
            projection: stored.projection.read(),
        })
    }
}

/// Local indexes.
pub(crate) mod local_indexes {
    use super::*;

    #[derive(Serialize, Deserialize)]
    struct StoredIndex {
        name: String,
        sort: StoredAttribute,
        projection: StoredProjection,
    }

    pub fn serialize<S: Serializer>(list: &[LocalIndex], s: S) -> Result<S::Ok, S::Error> {
        s.collect_seq(list.iter().map(|index| StoredIndex {
            name: index.name.clone(),
            sort: StoredAttribute::of(&index.sort),
            projection: StoredProjection::of(&index.projection),
        }))
    }

    pub fn deserialize<'d, D: Deserializer<'d>>(d: D) -> Result<Vec<LocalIndex>, D::Error> {
        let read = |stored: StoredIndex| {
            Ok(LocalIndex {
                name: stored.name,
                sort: stored.sort.read()?,
                projection: stored.projection.read(),
            })
        };
        Vec::<StoredIndex>::deserialize(d)?.into_iter().map(read).collect()
    }
}
