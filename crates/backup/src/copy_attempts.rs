//! The copies that this node is writing at present.

use meridian_base::BackupId;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A copy occurs twice while the task of an earlier term is being dropped.
#[derive(Default)]
pub struct CopyAttempts(Mutex<Vec<(String, BackupId)>>);

/// Registers a copy in [`CopyAttempts`] until it is dropped.
pub(crate) struct Attempt<'a> {
    all: &'a CopyAttempts,
    copy: (String, BackupId),
}

impl CopyAttempts {
    fn lock(&self) -> MutexGuard<'_, Vec<(String, BackupId)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(&self, vault: &str, backup: BackupId) -> Attempt<'_> {
        let copy = (vault.to_owned(), backup);
        self.lock().push(copy.clone());
        Attempt { all: self, copy }
    }

    pub fn contains(&self, vault: &str, backup: BackupId) -> bool {
        self.lock().iter().any(|(name, id)| name == vault && *id == backup)
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        if let Some(place) = all.iter().position(|it| *it == self.copy) {
            all.swap_remove(place);
        }
    }
}
