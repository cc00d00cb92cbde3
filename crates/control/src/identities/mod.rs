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

/// Most users, groups, roles, shared policies and access keys, each.
pub const ENTRIES_MAX: usize = 5_000;
/// Most policies of one user, group or role, attached and inline together.
pub const POLICIES_MAX: usize = 20;
/// Most groups of one user.
pub const GROUPS_MAX: usize = 10;
/// Most bytes of all documents together: they are sent and stored as one state.
pub const DOCUMENTS_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Bytes that only the cluster can open.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed(#[serde(with = "stored::hex")] pub Vec<u8>);

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<sealed>")
    }
}

/// What can have policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    User,
    /// Its users have what it has.
    Group,
    /// For temporary keys.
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

/// What somebody may do at the admin listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AdminPermission {
    /// See how the cluster is.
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
    pub fn is_among(self, permissions: &BTreeSet<AdminPermission>) -> bool {
        permissions.contains(&self) || self == AdminPermission::Read && !permissions.is_empty()
    }
}

/// What a user, group or role has.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Holding {
    /// Names of shared policies.
    pub attached: BTreeSet<String>,
    /// Documents of its own, by name.
    pub inline: BTreeMap<String, String>,
    /// The groups of a user.
    pub groups: BTreeSet<String>,
    pub admin: BTreeSet<AdminPermission>,
}

/// An access key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    /// The user or role as which it signs.
    pub owner: Holder,
    /// Names the session of a temporary key.
    pub session: Option<String>,
    /// The secret; behind it, after a line end, the session token of a temporary key.
    pub secret: Sealed,
    pub is_on: bool,
    /// When it was made, ms since the Unix epoch.
    pub created_ms: u64,
    /// When a temporary key ends, ms since the Unix epoch.
    pub until_ms: Option<u64>,
}

/// All identities of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Identities {
    /// The key that sealed the secrets, itself wrapped; none before the first change.
    identity_key: Option<Sealed>,
    #[serde(default, skip_serializing_if = "stored::is_default")]
    generation: u32,
    users: BTreeMap<String, Holding>,
    groups: BTreeMap<String, Holding>,
    roles: BTreeMap<String, Holding>,
    /// Shared policies: documents by name.
    policies: BTreeMap<String, String>,
    keys: BTreeMap<String, AccessKey>,
}

impl Identities {
    /// Whether nothing was ever kept.
    pub fn is_unused(&self) -> bool {
        self.identity_key.is_none()
    }

    /// The wrapped identity key; none before the first change.
    pub fn identity_key(&self) -> Option<&Sealed> {
        self.identity_key.as_ref()
    }

    /// How often the identity key was replaced.
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// All of a kind, by name.
    pub fn of(&self, kind: Kind) -> &BTreeMap<String, Holding> {
        match kind {
            Kind::User => &self.users,
            Kind::Group => &self.groups,
            Kind::Role => &self.roles,
        }
    }

    fn of_mut(&mut self, kind: Kind) -> &mut BTreeMap<String, Holding> {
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

    /// What counts for a user or role: its own, and that of its groups.
    pub fn holdings(&self, owner: &Holder) -> impl Iterator<Item = &Holding> {
        let own = self.of(owner.kind).get(&owner.name);
        let groups = own.into_iter().flat_map(|own| &own.groups);
        own.into_iter().chain(groups.filter_map(|name| self.groups.get(name)))
    }

    /// All users, groups and roles.
    fn holders(&self) -> impl Iterator<Item = (Holder, &Holding)> {
        [Kind::User, Kind::Group, Kind::Role].into_iter().flat_map(move |kind| {
            let holder = move |name: &String| Holder { kind, name: name.clone() };
            self.of(kind).iter().map(move |(name, holding)| (holder(name), holding))
        })
    }

    /// Who has a shared policy.
    pub fn with_policy(&self, policy: &str) -> impl Iterator<Item = Holder> {
        let has = move |(_, holding): &(Holder, &Holding)| holding.attached.contains(policy);
        self.holders().filter(has).map(|(holder, _)| holder)
    }

    /// The users of a group.
    pub fn members(&self, group: &str) -> impl Iterator<Item = &String> {
        let users = self.users.iter().filter(move |(_, user)| user.groups.contains(group));
        users.map(|(name, _)| name)
    }
}
