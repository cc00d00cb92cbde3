//! The changes that can be made to identities, and the reasons for rejecting them.

use super::{AccessKey, AdminPermission, Holder, Sealed};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A change of identities. Names and documents were checked by who proposes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Keeps the identity key, wrapped; before everything else, and once.
    Begin {
        identity_key: Sealed,
    },
    /// Keeps the same identity key in another wrapping.
    Rewrap {
        /// The wrapping that the proposer has seen.
        from: Sealed,
        to: Sealed,
    },
    /// Replaces an identity key that can no longer be unwrapped, and removes all access keys. Requires
    /// `Feature::IdentityReset`.
    Reset {
        from: Sealed,
        to: Sealed,
    },
    Add {
        holder: Holder,
        admin: BTreeSet<AdminPermission>,
    },
    /// Removes a user, group or role, with its keys.
    Remove {
        holder: Holder,
    },
    /// Sets what it may do at the admin listener.
    SetAdmin {
        holder: Holder,
        admin: BTreeSet<AdminPermission>,
    },
    /// Puts a user into a group, or takes it out.
    Join {
        user: String,
        group: String,
        is_member: bool,
    },
    /// Adds or replaces a document: a shared one, or one of `holder` alone.
    PutPolicy {
        name: String,
        document: String,
        holder: Option<Holder>,
    },
    RemovePolicy {
        name: String,
        holder: Option<Holder>,
    },
    /// Gives a shared policy to somebody, or takes it back.
    Attach {
        policy: String,
        holder: Holder,
        is_attached: bool,
    },
    /// Adds an access key; removes those that had ended when it was made.
    AddKey {
        id: String,
        key: AccessKey,
    },
    SwitchKey {
        id: String,
        is_on: bool,
    },
    RemoveKey {
        id: String,
    },
}

/// Why a change was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// The identity key exists, or has another wrapping by now.
    #[error("the identity key was changed meanwhile")]
    KeyChanged,
    /// Any change before `Begin`.
    #[error("the cluster has no identity key yet")]
    NoIdentityKey,
    #[error("there is no {0}; see `meridian admin {kind} list`", kind = .0.kind.name())]
    NoHolder(Holder),
    #[error("{0} already exists")]
    Exists(Holder),
    #[error("there is no such policy {name}; see `meridian admin policy list`")]
    NoPolicy { name: String },
    #[error("policy {name} is attached to {holder}; detach it first")]
    PolicyInUse { name: String, holder: Holder },
    #[error("group {group} has the user {user}; remove its users first")]
    GroupInUse { group: String, user: String },
    #[error("there is no access key {id}; see `meridian admin key list`")]
    NoKey { id: String },
    #[error("access key {id} already exists")]
    KeyExists { id: String },
    /// There is no room for one more of something.
    #[error("there can be at most {most} {what}")]
    TooMany { most: u64, what: String },
}
