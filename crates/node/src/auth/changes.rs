//! Admin calls that manage users, groups, roles, policies and access keys.
//!
//! # Invariants
//!
//! - A secret is returned only once, by the call that creates its access key.
//!
//! Tested below, and by `cluster_tests/security/identities.rs`.

use crate::auth::identities::Authentication;
use crate::auth::known_keys::IdentityKey;
use meridian_access::{Policy, check_name};
use meridian_admin::Body;
use meridian_admin::backend::{AdminError, IdentityCall};
use meridian_admin::types::{
    self, HolderChanged, HolderName, KeyChanged, KeySummary, KeysReset, MembershipChanged, NewKey,
    PolicyChanged, Principal, StoredPolicy,
};
use meridian_base::LogIndex;
use meridian_control::global::{Command, GlobalState, Refusal as GlobalRefusal};
use meridian_control::identities::{
    AccessKey, AdminPermission, Change, Grants, Holder, Identities, Kind, Refusal,
};
use meridian_control::time::iso_label;
use meridian_replica::errors::admin_result;
use meridian_runtime as rt;
use meridian_wire::sigv4::Credential;
use serde_json::Value;
use std::collections::BTreeSet;

/// Maximum validity of a temporary key, in seconds: a week.
const SECONDS_MAX: u64 = 7 * 24 * 3600;
/// Alphabets of ids and of secrets; their lengths are powers of two.
const ID_ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
const SECRET_ALPHABET: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
/// The prefix of the id of an access key that does not expire.
const PERMANENT_ID_PREFIX: &str = "MDAK";
const TEMPORARY_ID_PREFIX: &str = "MDTK";
/// The number of random characters in an id, a secret and a session token.
const ID_CHARACTERS: usize = 16;
const SECRET_CHARACTERS: usize = 40;
const TOKEN_CHARACTERS: usize = 64;

fn random_text(length: usize, alphabet: &[u8]) -> String {
    let mut bytes = vec![0; length];
    rt::fill_random(&mut bytes);
    // Every letter is equally likely, because the length of the alphabet divides 256.
    let letter = |byte: &u8| alphabet.get(usize::from(*byte) % alphabet.len()).copied();
    bytes.iter().filter_map(letter).map(char::from).collect()
}

/// Validates the parts of a change that the state machine does not check.
fn validate(change: &Change) -> Result<(), String> {
    match change {
        Change::Add { holder, .. } => check_name(holder.kind.name(), &holder.name),
        Change::PutPolicy { name, document, .. } => {
            check_name("policy", name)?;
            let parsed = Policy::of_identity(document);
            parsed.map(drop).map_err(|error| format!("the policy {name}: {error}"))
        }
        Change::Remove { .. }
        | Change::SetAdmin { .. }
        | Change::Join { .. }
        | Change::RemovePolicy { .. }
        | Change::Attach { .. }
        | Change::SwitchKey { .. }
        | Change::RemoveKey { .. } => Ok(()),
        Change::Begin { .. }
        | Change::Rewrap { .. }
        | Change::Reset { .. }
        | Change::AddKey { .. } => {
            Err("this change is internal and cannot be requested through the admin API".to_owned())
        }
    }
}

fn names(permissions: &BTreeSet<AdminPermission>) -> Vec<String> {
    permissions.iter().map(|permission| permission.name().to_owned()).collect()
}

fn holder_name(holder: &Holder) -> HolderName {
    let name = |kind| (holder.kind == kind).then(|| holder.name.clone());
    HolderName { user: name(Kind::User), group: name(Kind::Group), role: name(Kind::Role) }
}

/// Builds the response that describes an applied change.
fn change_response(change: &Change) -> Value {
    let holder_changed = |holder, state: Option<&str>, admin| {
        HolderChanged { holder: holder_name(holder), state: state.map(str::to_owned), admin }
            .to_json()
    };
    let policy_changed = |name: &str, holder: &Option<Holder>, state: &str| {
        let holder = holder.as_ref().map(holder_name).unwrap_or_default();
        PolicyChanged { policy: name.to_owned(), state: state.to_owned(), holder }.to_json()
    };
    let key_changed = |id: &str, state: &str| {
        KeyChanged { access_key_id: id.to_owned(), state: state.to_owned() }.to_json()
    };
    match change {
        Change::Add { holder, .. } => holder_changed(holder, Some("added"), None),
        Change::Remove { holder } => holder_changed(holder, Some("removed"), None),
        Change::SetAdmin { holder, admin } => holder_changed(holder, None, Some(names(admin))),
        Change::Join { user, group, is_member } => {
            MembershipChanged { user: user.clone(), group: group.clone(), member: *is_member }
                .to_json()
        }
        Change::PutPolicy { name, holder, .. } => policy_changed(name, holder, "stored"),
        Change::RemovePolicy { name, holder } => policy_changed(name, holder, "removed"),
        Change::Attach { policy, holder, is_attached } => {
            let state = if *is_attached { "attached" } else { "detached" };
            policy_changed(policy, &Some(holder.clone()), state)
        }
        Change::SwitchKey { id, is_on } => key_changed(id, if *is_on { "on" } else { "off" }),
        Change::RemoveKey { id } => key_changed(id, "removed"),
        Change::Begin { .. }
        | Change::Rewrap { .. }
        | Change::Reset { .. }
        | Change::AddKey { .. } => Value::Null,
    }
}

/// Lists all identities, policies and access keys, without their secrets.
fn list(state: &Identities, now_ms: u64) -> types::Identities {
    let principal = |kind: Kind, name: &String, holding: &Grants| {
        let owner = Holder { kind, name: name.clone() };
        let keys = state.keys().values().filter(|key| key.owner == owner);
        Principal {
            name: name.clone(),
            policies: holding.attached.iter().cloned().collect(),
            inline_policies: holding.inline.keys().cloned().collect(),
            admin: names(&holding.admin),
            groups: (kind == Kind::User).then(|| holding.groups.iter().cloned().collect()),
            users: (kind == Kind::Group)
                .then(|| state.members(name).map(ToOwned::to_owned).collect()),
            keys: (kind != Kind::Group).then(|| keys.count()),
        }
    };
    let principals = |kind| {
        let rows = state.of(kind).iter().map(|(name, holding)| principal(kind, name, holding));
        rows.collect()
    };
    let shared = state.policies().iter().map(|(name, document)| {
        let holders = state.holders_with_policy(name).map(|holder| holder.to_string());
        StoredPolicy {
            name: name.clone(),
            of: holders.collect(),
            inline: false,
            document: document.clone(),
        }
    });
    let inline = [Kind::User, Kind::Group, Kind::Role].into_iter().flat_map(|kind| {
        state.of(kind).iter().flat_map(move |(owner, holding)| {
            let of = [Holder { kind, name: owner.clone() }.to_string()];
            holding.inline.iter().map(move |(name, document)| StoredPolicy {
                name: name.clone(),
                of: of.to_vec(),
                inline: true,
                document: document.clone(),
            })
        })
    });
    let keys = state.keys().iter().map(|(id, key)| key_row(id, key, now_ms));
    types::Identities {
        users: principals(Kind::User),
        groups: principals(Kind::Group),
        roles: principals(Kind::Role),
        policies: shared.chain(inline).collect(),
        keys: keys.collect(),
    }
}

fn key_row(id: &str, key: &AccessKey, now_ms: u64) -> KeySummary {
    let time = |ms| format!("{}Z", iso_label(ms));
    let state = match key.until_ms {
        Some(end) if end <= now_ms => "ended",
        _ if key.is_on => "on",
        _ => "off",
    };
    KeySummary {
        access_key_id: id.to_owned(),
        owner: key.owner.to_string(),
        session: key.session.clone(),
        state: state.to_owned(),
        created: time(key.created_ms),
        ends: key.until_ms.map(time),
    }
}

impl Authentication {
    pub async fn manage_identities(&self, call: IdentityCall) -> Result<Value, AdminError> {
        match call {
            IdentityCall::List => {
                let state = self.context.control.global_state();
                Ok(list(state.identities(), self.context.options.clock.now_ms()).to_json())
            }
            IdentityCall::Change(change) => {
                validate(&change).map_err(AdminError::Invalid)?;
                self.check_first_change(&change)?;
                self.create_identity_key().await?;
                let response = change_response(&change);
                admin_result(
                    self.context.control.global(&Command::ChangeIdentities(change)).await,
                )?;
                Ok(response)
            }
            IdentityCall::ResetKeys => Ok(self.reset_keys().await?.to_json()),
            IdentityCall::AddKey { owner, session, seconds } => {
                Ok(self.add_key(owner, session, seconds).await?.to_json())
            }
        }
    }

    /// Replaces an identity key that no node can decrypt.
    async fn reset_keys(&self) -> Result<KeysReset, AdminError> {
        let state = self.context.control.global_state();
        let identities = state.identities();
        let Some(from) = identities.identity_key() else {
            let text = "nothing was reset, because the cluster has no access keys";
            return Err(AdminError::Refused(text.to_owned()));
        };
        self.confirm_key_loss(&state).await?;
        let reset =
            Change::Reset { from: from.clone(), to: self.keys.wrap(&IdentityKey::random()) };
        admin_result(self.context.control.global(&Command::ChangeIdentities(reset)).await)?;
        tracing::info!(
            keys = identities.keys().len(),
            "replaced the identity key and removed all access keys"
        );
        let now_ms = self.context.options.clock.now_ms();
        Ok(KeysReset {
            removed: identities.keys().iter().map(|(id, key)| key_row(id, key, now_ms)).collect(),
        })
    }

    /// Checks that a change can be the cluster's first change of identities, so that a refused one creates no identity key.
    fn check_first_change(&self, change: &Change) -> Result<(), AdminError> {
        let state = self.context.control.global_state();
        if !state.identities().is_unused() {
            return Ok(());
        }
        let mut trial = GlobalState::clone(&state);
        let identity_key = self.keys.wrap(&IdentityKey::random());
        for change in [Change::Begin { identity_key }, change.clone()] {
            let next = LogIndex(trial.revision() + 1);
            admin_result(Ok(trial.apply(next, &Command::ChangeIdentities(change))))?;
        }
        Ok(())
    }

    /// Creates the cluster's identity key if it has none.
    async fn create_identity_key(&self) -> Result<(), AdminError> {
        let state = self.context.control.global_state();
        if !state.identities().is_unused() {
            return Ok(());
        }
        let identity_key = self.keys.wrap(&IdentityKey::random());
        let begin = Command::ChangeIdentities(Change::Begin { identity_key });
        match self.context.control.global(&begin).await {
            // A concurrent call has created the key.
            Ok(Err(GlobalRefusal::Identities(Refusal::KeyChanged))) => Ok(()),
            other => admin_result(other).map(drop),
        }
    }

    async fn add_key(
        &self,
        owner: Holder,
        session: Option<String>,
        seconds: Option<u64>,
    ) -> Result<NewKey, AdminError> {
        let invalid = |text: &str| Err(AdminError::Invalid(text.to_owned()));
        match (owner.kind, seconds) {
            (Kind::Group, _) => {
                return invalid("a group cannot have access keys; create them for its users");
            }
            (Kind::Role, None) => {
                return invalid("an access key of a role must expire; set `seconds`");
            }
            (_, Some(0)) => return invalid("`seconds` must be at least 1"),
            (_, Some(seconds)) if seconds > SECONDS_MAX => {
                return invalid("`seconds` must be at most 604800, a week");
            }
            (Kind::User | Kind::Role, _) => {}
        }
        if let Some(session) = &session {
            check_name("session", session).map_err(AdminError::Invalid)?;
        }
        let state = self.context.control.global_state();
        if state.identities().is_unused() {
            let refusal = GlobalRefusal::Identities(Refusal::NoHolder(owner));
            return Err(AdminError::Refused(refusal.to_string()));
        }
        let identity_key = self.keys.open(state.identities()).map_err(AdminError::Refused)?;
        let created_ms = self.context.options.clock.now_ms();
        let until_ms = seconds.map(|seconds| created_ms.saturating_add(seconds * 1000));
        let prefix = if until_ms.is_some() { TEMPORARY_ID_PREFIX } else { PERMANENT_ID_PREFIX };
        let id = format!("{prefix}{}", random_text(ID_CHARACTERS, ID_ALPHABET));
        let credential = Credential::new(
            random_text(SECRET_CHARACTERS, SECRET_ALPHABET),
            until_ms.map(|_| random_text(TOKEN_CHARACTERS, SECRET_ALPHABET)),
        );
        let secret = identity_key.seal(&id, &credential);
        let key = AccessKey { owner, session, secret, is_on: true, created_ms, until_ms };
        let response = NewKey {
            access_key_id: id.clone(),
            secret_access_key: credential.secret().to_owned(),
            owner: holder_name(&key.owner),
            session_token: credential.token().map(str::to_owned),
            ends: until_ms.map(|end| format!("{}Z", iso_label(end))),
        };
        admin_result(
            self.context
                .control
                .global(&Command::ChangeIdentities(Change::AddKey { id, key }))
                .await,
        )?;
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_documents_are_checked() {
        let put = |name: &str, document: &str| {
            let name = name.to_owned();
            let document = document.to_owned();
            validate(&Change::PutPolicy { name, document, holder: None })
        };
        let reads =
            r#"{"Statement":{"Effect":"Allow","Action":"dynamodb:GetItem","Resource":"*"}}"#;
        assert_eq!(put("reads", reads), Ok(()));
        assert!(put("a/b", reads).unwrap_err().starts_with("the policy name \"a/b\" must have"));
        let wrong = put("reads", &reads.replace("GetItem", "Get")).unwrap_err();
        assert!(wrong.starts_with("the policy reads: Statement 1: "), "{wrong}");
        let holder = Holder { kind: Kind::Group, name: String::new() };
        assert!(validate(&Change::Add { holder, admin: BTreeSet::new() }).is_err());
    }

    #[test]
    fn random_texts_have_their_length_and_differ() {
        let [one, two] = [(); 2].map(|()| random_text(SECRET_CHARACTERS, SECRET_ALPHABET));
        assert_eq!((one.len(), two.len()), (40, 40));
        assert_ne!(one, two);
    }
}
