//! Decodes the parameters of a request from its path, query and body.
//!
//! Tested by `calls/tests.rs`, and by the tests of `server::admin`, which check the error messages.

use super::action::Unroutable;
use crate::body::Body;
use crate::types::{
    ArchiveQuery, ComparisonsQuery, DescriptionsQuery, DigestQuery, HotKeysQuery, PageQuery,
    ProtectionsQuery, ReadinessQuery, RegionsQuery, RestoreJobId, RunsQuery, StrandedQuery,
};
use serde_json::Value;
use std::marker::PhantomData;

/// A request to a route whose request type is `R`.
pub(super) struct Request<'a, R> {
    path_parameters: &'a [String],
    query: Query<'a>,
    body: &'a Value,
    request_type: PhantomData<R>,
}

impl<'a> Request<'a, ()> {
    pub fn new(path_parameters: &'a [String], query: Query<'a>, body: &'a Value) -> Self {
        Request { path_parameters, query, body, request_type: PhantomData }
    }

    pub fn path_parameters<const N: usize>(&self) -> [String; N] {
        let parameters = self.path_parameters.to_vec();
        parameters.try_into().expect("each entry of the table names all parameters of its path")
    }
}

impl<'a, R> Request<'a, R> {
    /// The same request with another request type.
    pub fn typed<T>(&self) -> Request<'a, T> {
        let Request { path_parameters, query, body, .. } = *self;
        Request { path_parameters, query, body, request_type: PhantomData }
    }
}

impl<R: Body> Request<'_, R> {
    pub fn body(&self) -> Result<R, Unroutable> {
        Ok(R::from_json(self.body)?)
    }

    /// Decodes a body in which a nullable field must be present, so that a misspelled name does not remove a setting.
    pub fn body_with_field(&self, field: &str, effect_of_null: &str) -> Result<R, Unroutable> {
        let request = self.body()?;
        if self.body.get(field).is_none() {
            return Err(Unroutable::invalid(format!(
                "`{field}` is required; null {effect_of_null}"
            )));
        }
        Ok(request)
    }
}

impl<R: FromQuery> Request<'_, R> {
    pub fn query(&self) -> Result<R, Unroutable> {
        R::from_query(self.query)
    }
}

/// A query string. It is not form-encoded: `+` stands for itself, as it does in the Base64 of a page position.
#[derive(Clone, Copy)]
pub(super) struct Query<'a>(pub &'a str);

impl Query<'_> {
    pub fn text(self, name: &str) -> Option<String> {
        let mut pairs = self.0.split('&').filter_map(|pair| pair.split_once('='));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| percent_decode(value))
    }

    pub fn flag(self, name: &str) -> Result<bool, Unroutable> {
        let Some(text) = self.text(name) else { return Ok(false) };
        text.parse().map_err(|_| Unroutable::invalid(format!("`{name}` must be true or false")))
    }

    fn number(self, name: &str) -> Result<Option<u64>, Unroutable> {
        let number = self.text(name).map(|text| text.parse()).transpose();
        number.map_err(|_| Unroutable::invalid(format!("`{name}` must be a number")))
    }
}

/// Decodes percent-encoding, and leaves invalid escapes unchanged.
pub(super) fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// The request type of a GET route.
pub(super) trait FromQuery: Sized {
    fn from_query(query: Query<'_>) -> Result<Self, Unroutable>;
}

impl FromQuery for ArchiveQuery {
    fn from_query(query: Query<'_>) -> Result<Self, Unroutable> {
        Ok(Self { vault: query.text("vault"), at_ms: query.number("at_ms")? })
    }
}

impl FromQuery for ComparisonsQuery {
    fn from_query(query: Query<'_>) -> Result<Self, Unroutable> {
        Ok(Self { keys: query.flag("keys")? })
    }
}

impl FromQuery for DescriptionsQuery {
    fn from_query(query: Query<'_>) -> Result<Self, Unroutable> {
        match query.text("cluster") {
            Some(cluster) => Ok(Self { vault: query.text("vault"), cluster }),
            None => Err(Unroutable::invalid("`cluster` is required")),
        }
    }
}

impl FromQuery for DigestQuery {
    fn from_query(query: Query<'_>) -> Result<Self, Unroutable> {
        Ok(Self { partition: query.number("partition")? })
    }
}

impl FromQuery for HotKeysQuery {
    fn from_query(query: Query<'_>) -> Result<Self, Unroutable> {
        Ok(Self { index: query.text("index") })
    }
}

impl FromQuery for PageQuery {
    fn from_query(query: Query<'_>) -> Result<Self, Unroutable> {
        match query.number("partition")? {
            Some(partition) => Ok(Self { partition, after: query.text("after") }),
            None => Err(Unroutable::invalid("`partition` is needed")),
        }
    }
}

impl FromQuery for ProtectionsQuery {
    fn from_query(query: Query<'_>) -> Result<Self, Unroutable> {
        Ok(Self { tables: query.text("tables"), windows: query.flag("windows")? })
    }
}

impl FromQuery for ReadinessQuery {
    fn from_query(query: Query<'_>) -> Result<Self, Unroutable> {
        Ok(Self { node_only: query.flag("node_only")? })
    }
}

impl FromQuery for RegionsQuery {
    fn from_query(query: Query<'_>) -> Result<Self, Unroutable> {
        Ok(Self { survivors: query.flag("survivors")? })
    }
}

impl FromQuery for RestoreJobId {
    fn from_query(query: Query<'_>) -> Result<Self, Unroutable> {
        match (query.text("region"), query.number("number")?) {
            (Some(region), Some(number)) => Ok(Self { region, number }),
            _ => Err(Unroutable::invalid("`region` and `number` are required")),
        }
    }
}

impl FromQuery for RunsQuery {
    fn from_query(query: Query<'_>) -> Result<Self, Unroutable> {
        Ok(Self {
            from_ms: query.number("from_ms")?,
            until_ms: query.number("until_ms")?,
            omit_tables: Some(query.flag("omit_tables")?),
        })
    }
}

impl FromQuery for StrandedQuery {
    fn from_query(query: Query<'_>) -> Result<Self, Unroutable> {
        Ok(Self { since_ms: query.number("since_ms")? })
    }
}
