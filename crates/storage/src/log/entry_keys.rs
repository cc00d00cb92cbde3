//! The data keys of log entries, if there are several to choose from.
//!
//! Tested by `tests.rs`.

use crate::{Cipher, KeyChoice};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct EntryKeys {
    /// The choice that the last append used, or `None` if there is only one key.
    choice: Option<Arc<KeyChoice>>,
    /// By group and data key, the last segment that has such an entry, whether or not the entry is live.
    last: BTreeMap<(u64, u32), u64>,
}

impl EntryKeys {
    /// Records that a segment has an entry of `group` that is encrypted with the key `number`.
    pub fn note(&mut self, group: u64, number: u32, segment: u64) {
        self.last.insert((group, number), segment);
    }

    /// Tells the cipher which keys were found in the files.
    pub fn report_keys(&self, cipher: &Cipher) {
        let mut found: Vec<_> = self.last.iter().collect();
        found.retain(|((_, number), _)| cipher.is_non_default(*number));
        found.sort_by_key(|(_, segment)| **segment);
        cipher.choose(|choice| choice.groups.extend(found.into_iter().map(|(key, _)| *key)));
    }

    /// Adopts the cipher's current choice. If the choice has changed, returns the last segment that has an entry
    /// encrypted with a key other than the chosen one.
    pub fn adopt_key_choice(&mut self, cipher: &Cipher) -> Option<u64> {
        let choice = cipher.choice()?;
        let before = self.choice.replace(Arc::clone(&choice));
        if !choice.is_decided || before.is_some_and(|before| Arc::ptr_eq(&before, &choice)) {
            return None;
        }
        let chosen = |group| choice.groups.get(group).copied().unwrap_or(cipher.number());
        let others = self.last.iter().filter(|((group, number), _)| chosen(group) != *number);
        others.map(|(_, segment)| *segment).max()
    }

    /// The cipher for an entry that is about to be written to `segment`, or `None` if there is only one key.
    pub fn of_entry(&mut self, cipher: &Cipher, group: u64, segment: u64) -> Option<Cipher> {
        let chosen = cipher.with_key(self.choice.as_ref()?.groups.get(&group).copied());
        self.note(group, chosen.number(), segment);
        Some(chosen)
    }

    pub fn forget_before(&mut self, first: u64) {
        self.last.retain(|_, segment| *segment >= first);
    }
}
