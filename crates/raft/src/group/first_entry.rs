//! Lets a replica start its group although it has voted, which openraft's `initialize` refuses.
//!
//! The first leader may lose its log after its election and before it has sent the first entry. No other replica then
//! knows the members, so no replica could ever campaign.
//!
//! Tested by `group/tests.rs`.

use super::Group;
use crate::error::LogError;
use crate::types::{Entry, Membership, log_id};
use meridian_base::{NodeId, boxed};
use openraft::EntryPayload;

impl Group {
    /// False until the replica has received or created the group's first entry.
    pub fn has_entries(&self) -> bool {
        self.log.last().is_some()
    }

    /// Closes the replica and, if its log is empty, stores the entry that [`Group::initialize`] would create. The
    /// replica keeps its vote, and campaigns once it is reopened.
    #[boxed]
    pub async fn close_with_first_entry(&self, voters: &[NodeId]) -> Result<(), LogError> {
        self.shutdown().await;
        if !self.has_entries() {
            let members =
                Membership::new_with_defaults(vec![voters.iter().map(|id| id.0).collect()], []);
            let payload = EntryPayload::Membership(members);
            self.log.store_first(Entry { log_id: log_id(0, 0), payload }).await;
        }
        self.log.close_for_sleep().await
    }
}
