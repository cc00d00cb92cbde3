//! The data keys with which the objects under one prefix are sealed.
//!
//! # Invariants
//!
//! - A data key's number is the minute in which it was created, and a writer that finds an existing
//!   key there uses it. The number of a lost key is therefore never reused.
//! - A backup, or its copy, gets another key only if its key is lost. Opening one of its objects therefore shows that
//!   the key of all of them exists.
//!
//! Tested by `objects/tests.rs`.

use super::{ObjectError, Objects, random_nonce, separate_damage};
use crate::store::{Retry, StoreError};
use meridian_archive::{ArchiveError, DataKey, KeyId, MasterKey, ObjectName, Subject};
use meridian_base::boxed;
use meridian_runtime as rt;
use object_store::PutMode;

/// How long a data key seals new objects: 30 days. In that time, 800 partitions with two objects per second each stay
/// below a key's limit of 2^32 objects.
const KEY_MINUTES_MAX: u32 = 30 * 24 * 60;

/// The master key that a stored data key needs.
pub(crate) enum KeyUse {
    Current,
    /// One of this node's old keys.
    Old(KeyId),
    /// A key that this node lacks.
    Unknown(KeyId),
    Unreadable(ArchiveError),
}

impl Objects {
    fn cached_key(&self, number: u32) -> Option<DataKey> {
        self.keys.lock().expect("the lock is not poisoned").get(&number).cloned()
    }

    /// The key that seals new objects. A new key is created if the newest is too old or lost.
    pub(super) async fn current_key(&self) -> Result<DataKey, ObjectError> {
        let minute = u32::try_from(self.clock.now_ms() / 60_000).unwrap_or(u32::MAX);
        let is_backup = matches!(self.subject(), Subject::Backup(_));
        let is_current = |number: u32| is_backup || minute.saturating_sub(number) < KEY_MINUTES_MAX;
        let newest = {
            let known = self.keys.lock().expect("the lock is not poisoned");
            known.last_key_value().map(|(_, key)| key.clone())
        };
        if let Some(key) = newest.filter(|key| is_current(key.number())) {
            return Ok(key);
        }
        if let Some(ObjectName::Key { number }) = self.list("keys").await?.pop() {
            // A node with a different master key fails here, so it never creates a key that others cannot unwrap.
            let newest = separate_damage(self.stored_key(number).await)?;
            if let Some(key) = newest.ok().flatten().filter(|_| is_current(number)) {
                return Ok(key);
            }
        }
        let mut secret = [0; 32];
        rt::fill_random(&mut secret);
        self.put_key(&DataKey::new(minute, secret), PutMode::Create).await?;
        let object = self.name_of(&ObjectName::Key { number: minute });
        let missing = ArchiveError::UnknownKey { object, number: minute };
        self.stored_key(minute).await?.ok_or(ObjectError::Archive(missing))
    }

    async fn put_key(&self, key: &DataKey, mode: PutMode) -> Result<(), ObjectError> {
        let wrapped = self.master.wrap(key, random_nonce());
        let path = self.path(&ObjectName::Key { number: key.number() });
        match self.store.put(&path, wrapped, mode, Retry::Once).await {
            Ok(()) | Err(StoreError::Failed(object_store::Error::AlreadyExists { .. })) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Verifies that the store holds the keys in use here, uploads missing or damaged ones again,
    /// and returns the problem it found.
    pub async fn verify_and_repair_keys(&self) -> Result<Option<ArchiveError>, ObjectError> {
        let used: Vec<DataKey> =
            self.keys.lock().expect("the lock is not poisoned").values().cloned().collect();
        let mut found_damage = None;
        for key in used {
            let name = ObjectName::Key { number: key.number() };
            let object = self.name_of(&name);
            let read = self.read_confirmed(&name).await?;
            let mode = if read.is_some() { PutMode::Overwrite } else { PutMode::Create };
            let missing =
                || ArchiveError::UnknownKey { object: object.clone(), number: key.number() };
            let opened = match &read {
                Some(wrapped) => self.master.unwrap(&object, wrapped),
                None => Err(missing()),
            };
            match opened {
                Ok(found) if found == key => {}
                // This key was lost, and another node created a new one within the same minute. Objects that were
                // encrypted with it can no longer be read, and their writer finds them damaged.
                Ok(_) => {
                    self.keys.lock().expect("the lock is not poisoned").remove(&key.number());
                    return Err(ArchiveError::Misplaced { object }.into());
                }
                Err(error) if error.is_caused_by_object() => {
                    self.put_key(&key, mode).await?;
                    found_damage = Some(error);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(found_damage)
    }

    pub(super) async fn stored_key(&self, number: u32) -> Result<Option<DataKey>, ObjectError> {
        if let Some(key) = self.cached_key(number) {
            return Ok(Some(key));
        }
        let name = ObjectName::Key { number };
        let Some(wrapped) = self.read_confirmed(&name).await? else { return Ok(None) };
        let key = self.master.unwrap(&self.name_of(&name), &wrapped)?;
        self.keys.lock().expect("the lock is not poisoned").insert(number, key.clone());
        Ok(Some(key))
    }

    /// Rewraps the data keys of older master keys with the newest master key. Returns the total number of data keys and
    /// the number that were rewrapped.
    #[boxed]
    pub async fn rewrap(&self) -> Result<(u64, u64), ObjectError> {
        let mut all = 0;
        let mut rewrapped = 0;
        for name in self.list_confirmed("keys").await? {
            let full_name = self.name_of(&name);
            let Some(wrapped) = self.read_confirmed(&name).await? else { continue };
            all += 1;
            if MasterKey::wrapping_key_id(&full_name, &wrapped)? == self.master.id() {
                continue;
            }
            let key = self.master.unwrap(&full_name, &wrapped)?;
            if (ObjectName::Key { number: key.number() }) != name {
                return Err(ArchiveError::Misplaced { object: full_name }.into());
            }
            self.put_key(&key, PutMode::Overwrite).await?;
            rewrapped += 1;
        }
        Ok((all, rewrapped))
    }

    /// Unwraps every stored data key.
    #[boxed]
    pub(crate) async fn key_uses(&self) -> Result<Vec<KeyUse>, ObjectError> {
        let mut uses = Vec::new();
        for name in self.list_confirmed("keys").await? {
            let full_name = self.name_of(&name);
            let Some(wrapped) = self.read_confirmed(&name).await? else { continue };
            let unwrapped = self.master.unwrap(&full_name, &wrapped);
            uses.push(match unwrapped.and(MasterKey::wrapping_key_id(&full_name, &wrapped)) {
                Ok(id) if id == self.master.id() => KeyUse::Current,
                Ok(id) => KeyUse::Old(id),
                Err(ArchiveError::WrongKey { needed, .. }) => KeyUse::Unknown(needed),
                Err(error) => KeyUse::Unreadable(error),
            });
        }
        Ok(uses)
    }

    /// Uploads the current data key again, which changes nothing but shows that the store accepts writes.
    #[boxed]
    pub async fn check_writable(&self) -> Result<(), ObjectError> {
        self.put_key(&self.current_key().await?, PutMode::Create).await
    }
}
