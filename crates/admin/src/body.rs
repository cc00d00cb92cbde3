//! Converts the bodies of requests and responses to and from JSON.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The body of a request or a response. Other crates use these methods instead of serde's generic ones, so that the
/// conversions are compiled only once.
pub trait Body: Sized {
    fn to_json(&self) -> Value;

    /// Ignores unknown fields, which a later release may send.
    fn from_json(json: &Value) -> Result<Self, InvalidBody>;
}

/// JSON that does not match its type. For a request, the message names the field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidBody(String);

/// A response without fields.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Empty {}

pub(crate) fn decode_response<T: DeserializeOwned>(json: &Value) -> Result<T, InvalidBody> {
    T::deserialize(json).map_err(|error| InvalidBody(error.to_string()))
}

pub(crate) fn decode_request<T: DeserializeOwned>(json: &Value) -> Result<T, InvalidBody> {
    serde_path_to_error::deserialize(&without_nulls(json)?).map_err(field_error)
}

/// In a request, null means the same as absent, also for the body as a whole.
fn without_nulls(json: &Value) -> Result<Value, InvalidBody> {
    let mut fields = match json {
        Value::Null => Map::new(),
        Value::Object(fields) => fields.clone(),
        _ => return Err(InvalidBody("the body must be a JSON object".to_owned())),
    };
    fields.retain(|_, value| !value.is_null());
    Ok(Value::Object(fields))
}

fn field_error(error: serde_path_to_error::Error<serde_json::Error>) -> InvalidBody {
    InvalidBody(match error.path().iter().next() {
        Some(_) => format!("`{}`: {}", error.path(), error.inner()),
        None => error.inner().to_string(),
    })
}

macro_rules! impl_body {
    ($type:ty, $decode:path) => {
        impl $crate::body::Body for $type {
            #[inline(never)]
            fn to_json(&self) -> serde_json::Value {
                serde_json::to_value(self).expect("the keys of all maps are strings")
            }

            #[inline(never)]
            fn from_json(json: &serde_json::Value) -> Result<Self, $crate::body::InvalidBody> {
                $decode(json)
            }
        }
    };
}

macro_rules! requests {
    ($($type:ty),+) => { $($crate::body::impl_body!($type, $crate::body::decode_request);)+ };
}

macro_rules! responses {
    ($($type:ty),+) => { $($crate::body::impl_body!($type, $crate::body::decode_response);)+ };
}

pub(crate) use {impl_body, requests, responses};

responses!(Empty, Value);
