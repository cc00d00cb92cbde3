//! Withholds the pre-votes of a slow node for a while, so that another voter is elected if one can be.
//!
//! Every campaign but that of a leadership transfer begins with a pre-vote. Campaigns are only delayed, because the
//! slow node may have the only complete log.
//!
//! Tested by `heartbeats/tests/eviction.rs`.

use meridian_runtime as rt;
use std::sync::Mutex;
use std::time::Duration;

/// Longer than two elections among the other voters of a regional group.
const DELAY: Duration = Duration::from_secs(2);

/// The term of a replica's latest delayed campaign, and when that began.
#[derive(Default)]
pub(crate) struct CampaignDelay(Mutex<Option<(u64, rt::Instant)>>);

impl CampaignDelay {
    /// Whether a pre-vote for this term must still be withheld.
    pub(super) fn withholds_pre_vote(&self, term: u64) -> bool {
        let mut campaign = self.0.lock().expect("the lock is not poisoned");
        campaign.take_if(|(known, _)| *known != term);
        campaign.get_or_insert_with(|| (term, rt::now())).1.elapsed() < DELAY
    }
}
