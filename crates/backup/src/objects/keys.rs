//! The data keys with which the objects under one prefix are sealed.
//!
//! # Invariants
//!
//! - A data key's number is the minute in which it was created, and a writer that finds an existing
//!   key there uses it. The number of a lost key is therefore never reused.
//!
//! Tested by `objects/tests.rs`.

use super::{ObjectError, Objects, as_put, nonce};
use crate::store::{Retry, StoreError};
use meridian_archive::{ArchiveError, DataKey, MasterKey, ObjectName};
use meridian_base::boxed;
use meridian_runtime as rt;
use object_store::PutMode;

/// How long new objects are sealed with a data key, in minutes: 30 days. In that time 800 partitions, each
/// with two objects a second, put fewer than the 2^32 for which a key is good.
const KEY_MINUTES_MAX: u32 = 30 * 24 * 60;

impl Objects {
    fn known(&self, number: u32) -> Option<DataKey> {
        self.keys.lock().expect("no holder panics").get(&number).cloned()
    }

    /// The key that new objects are sealed with: the newest, or a new one where that is too old, or lost.
    pub(super) async fn current_key(&self) -> Result<DataKey, ObjectError> {
        let minute = u32::try_from(self.clock.now_ms() / 60_000).unwrap_or(u32::MAX);
        let is_young = |number: u32| minute.saturating_sub(number) < KEY_MINUTES_MAX;
        let newest = {
            let known = self.keys.lock().expect("no holder panics");
            known.last_key_value().map(|(_, key)| key.clone())
        };
        if let Some(key) = newest.filter(|key| is_young(key.number())) {
            return Ok(key);
        }
        if let Some(ObjectName::Key { number }) = self.list("keys").await?.pop() {
            // Whoever cannot open it has another master key, and makes none that others could not open.
            let newest = as_put(self.stored_key(number).await)?;
            if let Some(key) = newest.ok().flatten().filter(|_| is_young(number)) {
                return Ok(key);
            }
        }
        let mut secret = [0; 32];
        rt::fill(&mut secret);
        self.put_key(&DataKey::new(minute, secret), PutMode::Create).await?;
        let object = self.name_of(&ObjectName::Key { number: minute });
        let missing = ArchiveError::UnknownKey { object, number: minute };
        self.stored_key(minute).await?.ok_or(ObjectError::Archive(missing))
    }

    async fn put_key(&self, key: &DataKey, mode: PutMode) -> Result<(), ObjectError> {
        let wrapped = self.master.wrap(key, nonce());
        let path = self.path(&ObjectName::Key { number: key.number() });
        match self.store.put(&path, wrapped, mode, Retry::Once).await {
            Ok(()) | Err(StoreError::Failed(object_store::Error::AlreadyExists { .. })) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Verifies that the store holds the keys in use here, uploads missing or damaged ones again,
    /// and returns the problem it found.
    pub async fn keep_keys(&self) -> Result<Option<ArchiveError>, ObjectError> {
        let used: Vec<DataKey> =
            self.keys.lock().expect("no holder panics").values().cloned().collect();
        let mut wrong = None;
        for key in used {
            let name = ObjectName::Key { number: key.number() };
            let object = self.name_of(&name);
            let read = self.read(&name, None).await?;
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
                    self.keys.lock().expect("no holder panics").remove(&key.number());
                    return Err(ArchiveError::Misplaced { object }.into());
                }
                Err(error) if error.is_of_object() => {
                    self.put_key(&key, mode).await?;
                    wrong = Some(error);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(wrong)
    }

    pub(super) async fn stored_key(&self, number: u32) -> Result<Option<DataKey>, ObjectError> {
        if let Some(key) = self.known(number) {
            return Ok(Some(key));
        }
        let name = ObjectName::Key { number };
        let Some(wrapped) = self.read(&name, None).await? else { return Ok(None) };
        let key = self.master.unwrap(&self.name_of(&name), &wrapped)?;
        self.keys.lock().expect("no holder panics").insert(number, key.clone());
        Ok(Some(key))
    }

    /// Wraps every data key that an older master key wrapped with the newest; gives how many there are,
    /// and how many of them were wrapped again.
    #[boxed]
    pub async fn rewrap(&self) -> Result<(u64, u64), ObjectError> {
        let (mut all, mut again) = (0, 0);
        for name in self.list("keys").await? {
            let whole = self.name_of(&name);
            let Some(wrapped) = self.read(&name, None).await? else { continue };
            all += 1;
            if MasterKey::wrapper_of(&whole, &wrapped)? == self.master.id() {
                continue;
            }
            let key = self.master.unwrap(&whole, &wrapped)?;
            if (ObjectName::Key { number: key.number() }) != name {
                return Err(ArchiveError::Misplaced { object: whole }.into());
            }
            self.put_key(&key, PutMode::Overwrite).await?;
            again += 1;
        }
        Ok((all, again))
    }

    /// Uploads the current data key again, which changes nothing but shows that the store accepts writes.
    #[boxed]
    pub async fn check_writable(&self) -> Result<(), ObjectError> {
        self.put_key(&self.current_key().await?, PutMode::Create).await
    }
}
