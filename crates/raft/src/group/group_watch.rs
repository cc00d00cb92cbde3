//! Notifies the tasks of a replica when its leadership may have changed.

use super::Group;
use tokio::sync::watch;

impl Group {
    /// A watcher of the leadership, the term and the membership.
    pub fn watch(&self) -> GroupWatch {
        GroupWatch { changes: self.leadership.clone(), resigned: self.resignation.subscribe() }
    }
}

/// Watches leadership of one replica.
pub struct GroupWatch {
    changes: watch::Receiver<()>,
    resigned: watch::Receiver<()>,
}

impl GroupWatch {
    /// Resolves at the next change; an error means that the replica has stopped.
    #[expect(clippy::result_unit_err, reason = "the error has only one cause")]
    pub async fn changed(&mut self) -> Result<(), ()> {
        tokio::select! {
            biased;
            changed = self.changes.changed() => changed.map_err(|_| ()),
            Ok(()) = self.resigned.changed() => Ok(()),
        }
    }
}
