//! A drill on a cluster that stays overloaded after the failover.

use std::time::Duration;

use super::plant::Plant;
use super::world::World;
use super::{BLACK_HOLE, INITIAL_STATE, Site, number};

/// Shorter than the retries of a failback.
const DRILL_TIME_MAX: Duration = Duration::from_secs(50);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_that_never_recovers_reports_its_trial_and_restores_the_cluster() {
    let site = Site::new(Plant::OverloadedSurvivor).await;
    let line = format!("{BLACK_HOLE} --recovery-timeout 3s");
    let ended = tokio::time::timeout(DRILL_TIME_MAX, site.drill(&line)).await;
    let (report, _) = ended.expect("the drill is still running");
    assert_eq!(report["ending"], "completed", "{report}");
    assert_eq!(report["verdict"], "failed", "{report}");
    assert!(report["reasons"].to_string().contains("service did not recover"), "{report}");
    let trial = &report["trials"][0];
    assert!(trial["rto_ms"].is_null() && number(trial, "failed") > 0.0, "{trial}");
    assert_eq!(number(trial, "lost"), 0.0);
    let unmeasured = report["unmeasured"].to_string();
    assert!(unmeasured.contains("the writes of home could not be read in away"), "{unmeasured}");
    assert!(unmeasured.contains("the healing under load"), "{unmeasured}");
    assert_eq!(World::state(&site.world), INITIAL_STATE);
}
