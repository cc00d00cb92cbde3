//! Users, groups, roles, policies and access keys.
//!
//! Pinned by the OpenAPI description.

use crate::body::{requests, responses};
use serde::{Deserialize, Serialize};

requests!(PermissionsRequest, MemberRequest, HolderName, PutPolicyRequest, AddKeyRequest);
responses!(
    Identities,
    HolderChanged,
    MembershipChanged,
    PolicyChanged,
    KeyChanged,
    KeysReset,
    NewKey
);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Identities {
    pub users: Vec<Principal>,
    pub groups: Vec<Principal>,
    pub roles: Vec<Principal>,
    pub policies: Vec<StoredPolicy>,
    pub keys: Vec<KeySummary>,
}

/// A user, a group or a role.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Principal {
    pub name: String,
    pub policies: Vec<String>,
    pub inline_policies: Vec<String>,
    /// Its permissions for the admin API.
    pub admin: Vec<String>,
    /// Present for a user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<String>>,
    /// Present for a group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<Vec<String>>,
    /// The number of access keys of a user or a role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<usize>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StoredPolicy {
    pub name: String,
    /// The users, groups and roles that have the policy, such as `user alice`.
    pub of: Vec<String>,
    pub inline: bool,
    pub document: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KeySummary {
    pub access_key_id: String,
    pub owner: String,
    pub session: Option<String>,
    /// `on`, `off` or `ended`.
    pub state: String,
    pub created: String,
    pub ends: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PermissionsRequest {
    /// Any of `read`, `operate` and `identities`.
    #[serde(default)]
    pub admin: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MemberRequest {
    pub user: String,
}

/// At most one of `user`, `group` and `role` is set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HolderName {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
}

/// With a holder, the policy is an inline policy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PutPolicyRequest {
    #[serde(flatten)]
    pub holder: HolderName,
    pub document: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AddKeyRequest {
    #[serde(flatten)]
    pub owner: HolderName,
    /// The name of a role's session.
    pub session: Option<String>,
    /// The lifetime of the key. A role's key requires one.
    pub seconds: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HolderChanged {
    #[serde(flatten)]
    pub holder: HolderName,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin: Option<Vec<String>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MembershipChanged {
    pub user: String,
    pub group: String,
    pub member: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PolicyChanged {
    pub policy: String,
    pub state: String,
    #[serde(flatten)]
    pub holder: HolderName,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KeyChanged {
    pub access_key_id: String,
    pub state: String,
}

/// No later call returns the secret again.
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NewKey {
    pub access_key_id: String,
    pub secret_access_key: String,
    #[serde(flatten)]
    pub owner: HolderName,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session_token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ends: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KeysReset {
    pub removed: Vec<KeySummary>,
}
