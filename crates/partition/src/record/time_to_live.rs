//! The time to live setting in the marks of a strong partition. Its leaders are in regions whose catalogs can differ,
//! so the partition's log decides which definition they follow.
//!
//! Tested by `evaluator/tests/expiry.rs` and `record/tests.rs`.

use super::read_flag;
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeToLive {
    /// The version of the table's global record from which the attribute was read.
    pub version: u64,
    /// `None` while time to live is disabled.
    pub attribute: Option<String>,
    /// Whether the expiry index has an entry for every item with the attribute.
    pub is_swept: bool,
}

impl TimeToLive {
    pub(crate) fn encode(setting: Option<&TimeToLive>, out: &mut Vec<u8>) {
        out.push(u8::from(setting.is_some()));
        let Some(setting) = setting else { return };
        put_varint(out, setting.version);
        out.push(u8::from(setting.is_swept));
        out.push(u8::from(setting.attribute.is_some()));
        if let Some(attribute) = &setting.attribute {
            put_bytes(out, attribute.as_bytes());
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Option<TimeToLive>, DecodeError> {
        if !read_flag(reader)? {
            return Ok(None);
        }
        let version = reader.varint()?;
        let is_swept = read_flag(reader)?;
        let mut attribute = None;
        if read_flag(reader)? {
            let name = String::from_utf8(reader.bytes()?.to_vec());
            attribute = Some(name.map_err(|_| DecodeError::Unknown("attribute name"))?);
        }
        Ok(Some(TimeToLive { version, attribute, is_swept }))
    }
}
