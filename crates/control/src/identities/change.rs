//! The changes that can be made to identities, and the reasons for rejecting them.

use super::{AccessKey, AdminPermission, Holder, Sealed};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A change of identities. The proposer has validated the names and documents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Stores the wrapped identity key. It must be the first change, and is accepted only once.
    Begin {
        identity_key: Sealed,
    },
    /// Stores the same identity key, wrapped by another master key.
    Rewrap {
        /// The wrapping that the proposer has seen.
        from: Sealed,
        to: Sealed,
    },
    /// Replaces an identity key that can no longer be unwrapped, and removes all access keys.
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
    /// Sets the holder's permissions for the admin API.
    SetAdmin {
        holder: Holder,
        admin: BTreeSet<AdminPermission>,
    },
    /// Adds a user to a group, or removes the user from it.
    Join {
        user: String,
        group: String,
        is_member: bool,
    },
    /// Adds or replaces a policy: an inline policy of `holder`, or a shared policy if `holder` is `None`.
    PutPolicy {
        name: String,
        document: String,
        holder: Option<Holder>,
    },
    RemovePolicy {
        name: String,
        holder: Option<Holder>,
    },
    /// Attaches a shared policy to a holder, or detaches it.
    Attach {
        policy: String,
        holder: Holder,
        is_attached: bool,
    },
    /// Adds an access key, and removes the keys that had expired at its creation time.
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

/// Why a change was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// The identity key already exists, or was rewrapped or replaced after the proposer read it.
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
    /// The change would exceed a limit.
    #[error("there can be at most {most} {what}")]
    TooMany { most: u64, what: String },
}
