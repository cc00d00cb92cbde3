//! The request context that conditions and variables can refer to.

use std::collections::BTreeMap;

/// A condition key. Its name in a policy may be in upper or lower case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// The values of the partition key, of the table or of the index that is read.
    LeadingKeys,
    /// The top-level attributes that the request names.
    Attributes,
    Select,
    ReturnValues,
    ReturnConsumedCapacity,
    /// The transaction that the request is a part of.
    EnclosingOperation,
    /// Whether a PartiQL statement reads a whole table or index.
    FullTableScan,
    /// The prefix by which an import lists its bucket.
    S3Prefix,
    SourceIp,
    SecureTransport,
    CurrentTime,
    EpochTime,
    RequestedRegion,
    UserName,
    UserId,
    PrincipalArn,
    PrincipalAccount,
    PrincipalType,
    /// A tag of the caller, by its name in lower case.
    PrincipalTag(String),
    /// A key that no request has, because there are no organizations, VPCs or services that act for a caller.
    Absent,
    /// Marks a request that accesses every item and attribute of a table. No policy can name this key.
    EveryItem,
}

/// The names of all keys except the principal tags, whose names begin with [`TAG`].
const NAMES: [(&str, Key); 25] = [
    ("dynamodb:LeadingKeys", Key::LeadingKeys),
    ("dynamodb:Attributes", Key::Attributes),
    ("dynamodb:Select", Key::Select),
    ("dynamodb:ReturnValues", Key::ReturnValues),
    ("dynamodb:ReturnConsumedCapacity", Key::ReturnConsumedCapacity),
    ("dynamodb:EnclosingOperation", Key::EnclosingOperation),
    ("dynamodb:FullTableScan", Key::FullTableScan),
    ("s3:prefix", Key::S3Prefix),
    ("aws:SourceIp", Key::SourceIp),
    ("aws:SecureTransport", Key::SecureTransport),
    ("aws:CurrentTime", Key::CurrentTime),
    ("aws:EpochTime", Key::EpochTime),
    ("aws:RequestedRegion", Key::RequestedRegion),
    ("aws:username", Key::UserName),
    ("aws:userid", Key::UserId),
    ("aws:PrincipalArn", Key::PrincipalArn),
    ("aws:PrincipalAccount", Key::PrincipalAccount),
    ("aws:PrincipalType", Key::PrincipalType),
    ("aws:PrincipalOrgID", Key::Absent),
    ("aws:PrincipalOrgPaths", Key::Absent),
    ("aws:SourceVpc", Key::Absent),
    ("aws:SourceVpce", Key::Absent),
    ("aws:VpcSourceIp", Key::Absent),
    ("aws:SourceArn", Key::Absent),
    ("aws:SourceAccount", Key::Absent),
];
const TAG: &str = "aws:principaltag/";

impl Key {
    /// Looks up a key by name; `None` if it is not supported.
    pub fn parse(name: &str) -> Option<Self> {
        let lower = name.to_lowercase();
        if let Some(tag) = lower.strip_prefix(TAG) {
            return (!tag.is_empty()).then(|| Key::PrincipalTag(tag.to_owned()));
        }
        let known = NAMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        known.map(|(_, key)| key.clone())
    }

    /// Whether requests of one caller to one region can differ in this key.
    pub(crate) fn depends_on_request(&self) -> bool {
        !matches!(
            self,
            Key::RequestedRegion
                | Key::UserName
                | Key::UserId
                | Key::PrincipalArn
                | Key::PrincipalAccount
                | Key::PrincipalType
                | Key::PrincipalTag(_)
                | Key::Absent
        )
    }

    /// Whether a request can have more than one value for this key.
    pub fn has_many_values(&self) -> bool {
        matches!(self, Key::LeadingKeys | Key::Attributes | Key::ReturnValues)
    }
}

/// The values of condition keys. A key without values is absent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Context(BTreeMap<Key, Vec<String>>);

impl Context {
    pub fn set(&mut self, key: Key, values: Vec<String>) {
        self.0.insert(key, values);
    }

    /// Returns the context with a single value for `key`.
    pub fn with(mut self, key: Key, value: impl Into<String>) -> Self {
        self.set(key, vec![value.into()]);
        self
    }

    pub fn get(&self, key: &Key) -> &[String] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }
}

/// The condition keys of a request: those of its sender, and those of the request itself.
#[derive(Debug, Clone, Copy)]
pub struct RequestContext<'a> {
    pub sender: &'a Context,
    pub request: &'a Context,
}

impl<'a> RequestContext<'a> {
    /// The values of a condition key; none if it is absent.
    pub fn values(&self, key: &Key) -> &'a [String] {
        match self.sender.get(key) {
            [] => self.request.get(key),
            known => known,
        }
    }
}
