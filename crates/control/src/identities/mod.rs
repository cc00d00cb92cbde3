//! Users, groups, roles, their policies and access keys, as the global group keeps them.
//!
//! # Invariants
//!
//! - Secrets are stored only in sealed form, and are never printed.
//! - References are always valid.
//! - Only a reset replaces the identity key, and no access key outlives it.
//!
//! Described in `docs/internals/encryption.md#identities`; tested by `identities/tests.rs`.

mod apply;
mod change;
#[cfg(test)]
mod tests;

pub use change::{Change, Refusal};

use crate::stored;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The limit for each of users, groups, roles, shared policies and access keys.
pub const ENTRIES_MAX: usize = 5_000;
/// The most policies of one user, group or role, attached and inline together.
pub const POLICIES_MAX: usize = 20;
/// The most groups of one user.
pub const GROUPS_MAX: usize = 10;
/// The total size of all policy documents, which are sent and stored as part of one state.
pub const DOCUMENTS_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Bytes that only the cluster can decrypt.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed(#[serde(with = "stored::hex")] pub Vec<u8>);

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<sealed>")
    }
}

/// The kinds of identity that can have policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    User,
    /// The members of a group inherit its policies and permissions.
    Group,
    /// A role owns temporary access keys.
    Role,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::User => "user",
            Kind::Group => "group",
            Kind::Role => "role",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        [Kind::User, Kind::Group, Kind::Role].into_iter().find(|kind| kind.name() == name)
    }
}

/// A user, group or role by its name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Holder {
    pub kind: Kind,
    pub name: String,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.name(), self.name)
    }
}

/// A permission for the admin API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AdminPermission {
    /// Read the status of the cluster.
    #[serde(rename = "Look")]
    Read,
    /// Change nodes, regions and tables, and read items.
    Operate,
    /// Change users, groups, roles, policies and keys.
    Identities,
}

impl AdminPermission {
    pub const ALL: [AdminPermission; 3] =
        [AdminPermission::Read, AdminPermission::Operate, AdminPermission::Identities];

    pub fn name(self) -> &'static str {
        match self {
            AdminPermission::Read => "look",
            AdminPermission::Operate => "operate",
            AdminPermission::Identities => "identities",
        }
    }

    /// Accepts the result of [`AdminPermission::name`], and `read` as an alias of `look`.
    pub fn from_name(name: &str) -> Option<Self> {
        if name == "read" {
            return Some(AdminPermission::Read);
        }
        AdminPermission::ALL.into_iter().find(|permission| permission.name() == name)
    }

    /// Whether the holder of `permissions` has this permission. Every permission implies read.
    pub fn is_granted_by(self, permissions: &BTreeSet<AdminPermission>) -> bool {
        permissions.contains(&self) || self == AdminPermission::Read && !permissions.is_empty()
    }
}

/// The policies, memberships and admin permissions of a user, group or role.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Grants {
    /// Names of shared policies.
    pub attached: BTreeSet<String>,
    /// The documents of its inline policies, by name.
    pub inline: BTreeMap<String, String>,
    /// The groups of a user.
    pub groups: BTreeSet<String>,
    pub admin: BTreeSet<AdminPermission>,
}

/// An access key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    /// The user or role that the key authenticates.
    pub owner: Holder,
    /// Names the session of a temporary key.
    pub session: Option<String>,
    /// The secret access key. For a temporary key, a newline and the session token follow it.
    pub secret: Sealed,
    pub is_on: bool,
    /// When the key was created, ms since the Unix epoch.
    pub created_ms: u64,
    /// When a temporary key expires, ms since the Unix epoch.
    pub until_ms: Option<u64>,
}

/// All identities of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Identities {
    /// The wrapped key that encrypts the secrets; `None` before the first change.
    identity_key: Option<Sealed>,
    #[serde(default, skip_serializing_if = "stored::is_default")]
    generation: u32,
    users: BTreeMap<String, Grants>,
    groups: BTreeMap<String, Grants>,
    roles: BTreeMap<String, Grants>,
    /// Shared policies: documents by name.
    policies: BTreeMap<String, String>,
    keys: BTreeMap<String, AccessKey>,
}

impl Identities {
    /// Whether no change has ever been applied.
    pub fn is_unused(&self) -> bool {
        self.identity_key.is_none()
    }

    /// The wrapped identity key; `None` before the first change.
    pub fn identity_key(&self) -> Option<&Sealed> {
        self.identity_key.as_ref()
    }

    /// How often the identity key was replaced.
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// All users, groups or roles, by name.
    pub fn of(&self, kind: Kind) -> &BTreeMap<String, Grants> {
        match kind {
            Kind::User => &self.users,
            Kind::Group => &self.groups,
            Kind::Role => &self.roles,
        }
    }

    fn of_mut(&mut self, kind: Kind) -> &mut BTreeMap<String, Grants> {
        match kind {
            Kind::User => &mut self.users,
            Kind::Group => &mut self.groups,
            Kind::Role => &mut self.roles,
        }
    }

    /// The shared policies: documents by name.
    pub fn policies(&self) -> &BTreeMap<String, String> {
        &self.policies
    }

    /// The access keys, by their ids.
    pub fn keys(&self) -> &BTreeMap<String, AccessKey> {
        &self.keys
    }

    /// The grants that apply to a user or role: its own, and those of its groups.
    pub fn grants(&self, owner: &Holder) -> impl Iterator<Item = &Grants> {
        let own = self.of(owner.kind).get(&owner.name);
        let groups = own.into_iter().flat_map(|own| &own.groups);
        own.into_iter().chain(groups.filter_map(|name| self.groups.get(name)))
    }

    /// All users, groups and roles.
    fn holders(&self) -> impl Iterator<Item = (Holder, &Grants)> {
        [Kind::User, Kind::Group, Kind::Role].into_iter().flat_map(move |kind| {
            let holder = move |name: &String| Holder { kind, name: name.clone() };
            self.of(kind).iter().map(move |(name, grants)| (holder(name), grants))
        })
    }

    /// The holders to which a shared policy is attached.
    pub fn holders_with_policy(&self, policy: &str) -> impl Iterator<Item = Holder> {
        let has = move |(_, grants): &(Holder, &Grants)| grants.attached.contains(policy);
        self.holders().filter(has).map(|(holder, _)| holder)
    }

    /// The users of a group.
    pub fn members(&self, group: &str) -> impl Iterator<Item = &String> {
        let users = self.users.iter().filter(move |(_, user)| user.groups.contains(group));
        users.map(|(name, _)| name)
    }
}
