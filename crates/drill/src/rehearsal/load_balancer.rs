//! Drills through a load balancer that leads directly to the nodes of the mock cluster.

use super::plant::Plant;
use super::{number, run_drill};

const BLACK_HOLE: &str = "region-loss --fault blackhole --via BALANCER";
const EVACUATE: &str = "evacuate --via BALANCER";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_is_measured_from_the_responses() {
    let (report, page, passed) = run_drill(Plant::Nothing, BLACK_HOLE).await;
    let trial = &report["trials"][0];
    assert!(passed, "{report}");
    assert!(number(trial, "rto_ms") >= 250.0 && number(trial, "rpo_writes") >= 3.0, "{trial}");
    assert!(number(&trial["measures"], "clients_left_ms") >= 250.0, "{trial}");
    assert!(page.contains("clients returned to home"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gradual_move_that_fails_no_request_is_one_move() {
    let (report, page, passed) = run_drill(Plant::GradualBalancer, EVACUATE).await;
    let trial = &report["trials"][0];
    assert!(passed, "{report}");
    assert_eq!(number(trial, "failed") + number(trial, "unknown"), 0.0);
    assert_eq!(number(trial, "rpo_writes"), 0.0);
    let measures = &trial["measures"];
    assert!(number(measures, "clients_left_ms") > number(measures, "failover_ms"), "{trial}");
    assert!(page.contains("clients moved to away") && !page.contains("moved to home"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_balancer_that_never_moves_fails_the_drill() {
    for line in [EVACUATE, BLACK_HOLE, "run @/hole.toml --rto-max 1m --via BALANCER"] {
        let line = format!("{line} --recovery-timeout 4s");
        let (report, page, passed) = run_drill(Plant::BlindBalancer, &line).await;
        assert!(!passed && page.contains("did not move all clients away from home"), "{report}");
        assert!(report["unmeasured"].to_string().contains("the RPO of a move"), "{report}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn updates_that_a_return_without_a_router_loses_are_a_reservation() {
    let (report, page, passed) = run_drill(Plant::NoHandover, EVACUATE).await;
    assert!(passed && page.contains("no handover protects"), "{report}");
    assert!(number(&report["trials"][0]["measures"], "lost_updates_return") > 0.0, "{report}");
    assert!(page.contains("<header class=\"doubtful\""), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_that_could_not_follow_its_clients_changes_nothing() {
    let other_region = format!("{BLACK_HOLE} --lose away");
    let refusal = async |plant, line: &str, reason: &str| {
        let (report, ..) = run_drill(plant, line).await;
        assert!(report["error"].as_str().unwrap().contains(reason), "{report}");
        assert_eq!(report["effect"]["changed_nothing"], true, "{report}");
    };
    tokio::join!(
        refusal(Plant::SpreadingBalancer, EVACUATE, "spreads its connections over away and home"),
        refusal(Plant::FilteringBalancer, BLACK_HOLE, "name no region"),
        refusal(
            Plant::Nothing,
            &other_region,
            "the load balancer sends the drill's clients to home"
        ),
    );
}
