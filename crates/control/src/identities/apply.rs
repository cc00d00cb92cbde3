//! Applies committed changes of identities.
//!
//! # Invariants
//!
//! - A rejected change has no effect.
//!
//! Tested by `identities/tests.rs`.

use super::{
    AccessKey, Change, DOCUMENTS_BYTES_MAX, ENTRIES_MAX, GROUPS_MAX, Grants, Holder, Identities,
    Kind, POLICIES_MAX, Refusal, Sealed,
};

type ApplyResult = Result<(), Refusal>;

fn too_many_error(most: usize, what: &str) -> Refusal {
    Refusal::TooMany { most: u64::try_from(most).unwrap_or(u64::MAX), what: what.to_owned() }
}

fn no_policy_error(name: &str) -> Refusal {
    Refusal::NoPolicy { name: name.to_owned() }
}

impl Identities {
    pub(crate) fn apply(&mut self, change: &Change) -> ApplyResult {
        if self.is_unused() && !matches!(change, Change::Begin { .. }) {
            return Err(Refusal::NoIdentityKey);
        }
        match change {
            Change::Begin { identity_key } => self.set_identity_key(None, identity_key),
            Change::Rewrap { from, to } => self.set_identity_key(Some(from), to),
            Change::Reset { from, to } => {
                self.set_identity_key(Some(from), to)?;
                self.generation = self.generation.saturating_add(1);
                self.keys.clear();
                Ok(())
            }
            Change::Add { holder, admin } => {
                let all = self.of_mut(holder.kind);
                if all.contains_key(&holder.name) {
                    return Err(Refusal::Exists(holder.clone()));
                }
                if all.len() >= ENTRIES_MAX {
                    return Err(too_many_error(ENTRIES_MAX, &format!("{}s", holder.kind.name())));
                }
                let grants = Grants { admin: admin.clone(), ..Grants::default() };
                all.insert(holder.name.clone(), grants);
                Ok(())
            }
            Change::Remove { holder } => self.remove(holder),
            Change::SetAdmin { holder, admin } => {
                self.grants_mut(holder)?.admin.clone_from(admin);
                Ok(())
            }
            Change::Join { user, group, is_member } => self.join(user, group, *is_member),
            Change::PutPolicy { name, document, holder } => {
                self.put_policy(name, document, holder.as_ref())
            }
            Change::RemovePolicy { name, holder } => self.remove_policy(name, holder.as_ref()),
            Change::Attach { policy, holder, is_attached } => {
                self.attach(policy, holder, *is_attached)
            }
            Change::AddKey { id, key } => self.add_key(id, key),
            Change::SwitchKey { id, is_on } => {
                let key = self.keys.get_mut(id).ok_or(Refusal::NoKey { id: id.clone() })?;
                key.is_on = *is_on;
                Ok(())
            }
            Change::RemoveKey { id } => {
                self.keys.remove(id).map(drop).ok_or(Refusal::NoKey { id: id.clone() })
            }
        }
    }

    fn set_identity_key(&mut self, from: Option<&Sealed>, to: &Sealed) -> ApplyResult {
        if self.identity_key.as_ref() != from {
            return Err(Refusal::KeyChanged);
        }
        self.identity_key = Some(to.clone());
        Ok(())
    }

    fn grants_mut(&mut self, holder: &Holder) -> Result<&mut Grants, Refusal> {
        let found = self.of_mut(holder.kind).get_mut(&holder.name);
        found.ok_or_else(|| Refusal::NoHolder(holder.clone()))
    }

    fn remove(&mut self, holder: &Holder) -> ApplyResult {
        self.grants_mut(holder)?;
        if holder.kind == Kind::Group
            && let Some(user) = self.members(&holder.name).next()
        {
            return Err(Refusal::GroupInUse { group: holder.name.clone(), user: user.clone() });
        }
        self.of_mut(holder.kind).remove(&holder.name);
        self.keys.retain(|_, key| key.owner != *holder);
        Ok(())
    }

    fn join(&mut self, user: &str, group: &str, is_member: bool) -> ApplyResult {
        let holder = |kind, name: &str| Holder { kind, name: name.to_owned() };
        self.grants_mut(&holder(Kind::Group, group))?;
        let groups = &mut self.grants_mut(&holder(Kind::User, user))?.groups;
        if !is_member {
            groups.remove(group);
        } else if groups.len() >= GROUPS_MAX && !groups.contains(group) {
            return Err(too_many_error(GROUPS_MAX, "groups of a user"));
        } else {
            groups.insert(group.to_owned());
        }
        Ok(())
    }

    fn documents_bytes(&self) -> usize {
        let inline = self.holders().flat_map(|(_, grants)| grants.inline.values());
        self.policies.values().chain(inline).map(String::len).sum()
    }

    fn put_policy(&mut self, name: &str, document: &str, holder: Option<&Holder>) -> ApplyResult {
        if self.documents_bytes() + document.len() > DOCUMENTS_BYTES_MAX {
            return Err(too_many_error(DOCUMENTS_BYTES_MAX, "bytes of policies"));
        }
        let (documents, is_full, full) = match holder {
            None => {
                let is_full = self.policies.len() >= ENTRIES_MAX;
                (&mut self.policies, is_full, too_many_error(ENTRIES_MAX, "shared policies"))
            }
            Some(holder) => {
                let grants = self.grants_mut(holder)?;
                let is_full = grants.is_full();
                (
                    &mut grants.inline,
                    is_full,
                    too_many_error(POLICIES_MAX, "policies of one holder"),
                )
            }
        };
        if is_full && !documents.contains_key(name) {
            return Err(full);
        }
        documents.insert(name.to_owned(), document.to_owned());
        Ok(())
    }

    fn remove_policy(&mut self, name: &str, holder: Option<&Holder>) -> ApplyResult {
        let documents = match holder {
            Some(holder) => &mut self.grants_mut(holder)?.inline,
            None => {
                // Removing an attached policy also removes its denies, which could grant its holders more access.
                if let Some(holder) = self.holders_with_policy(name).next() {
                    return Err(Refusal::PolicyInUse { name: name.to_owned(), holder });
                }
                &mut self.policies
            }
        };
        documents.remove(name).map(drop).ok_or_else(|| no_policy_error(name))
    }

    fn attach(&mut self, policy: &str, holder: &Holder, is_attached: bool) -> ApplyResult {
        if !self.policies.contains_key(policy) {
            return Err(no_policy_error(policy));
        }
        let grants = self.grants_mut(holder)?;
        if !is_attached {
            grants.attached.remove(policy);
        } else if grants.is_full() && !grants.attached.contains(policy) {
            return Err(too_many_error(POLICIES_MAX, "policies of one holder"));
        } else {
            grants.attached.insert(policy.to_owned());
        }
        Ok(())
    }

    fn add_key(&mut self, id: &str, key: &AccessKey) -> ApplyResult {
        self.grants_mut(&key.owner)?;
        if self.keys.contains_key(id) {
            return Err(Refusal::KeyExists { id: id.to_owned() });
        }
        let has_ended = |known: &AccessKey| known.until_ms.is_some_and(|end| end <= key.created_ms);
        let left = self.keys.values().filter(|known| !has_ended(known)).count();
        if left >= ENTRIES_MAX {
            return Err(too_many_error(ENTRIES_MAX, "access keys"));
        }
        self.keys.retain(|_, known| !has_ended(known));
        self.keys.insert(id.to_owned(), key.clone());
        Ok(())
    }
}

impl Grants {
    fn is_full(&self) -> bool {
        self.attached.len() + self.inline.len() >= POLICIES_MAX
    }
}
