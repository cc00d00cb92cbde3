//! Drills whose clients are not in the region that they disrupt.

use serde_json::Value;

use super::plant::Plant;
use super::{Site, run_drill};

const INGRESSES: [&str; 2] = ["", " --via BALANCER"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_fault_begins_after_the_clients_have_left() {
    for via in INGRESSES {
        for drill in ["region-loss --fault blackhole", "evacuate"] {
            let (report, _, passed) =
                run_drill(Plant::LeavesAtWrite(1), &format!("{drill}{via}")).await;
            let error = report["error"].as_str().unwrap_or_default();
            assert!(!passed && error.contains("clients from home to away before"), "{report}");
            assert!(report["effect"]["region"].is_null(), "{report}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_before_a_delayed_fault_fails_the_trial() {
    let drill = async |via: &str| {
        let line = format!("run @/late-hole.toml{via}");
        let (report, page, passed) = run_drill(Plant::LeavesAtWrite(200), &line).await;
        assert!(!passed && page.contains("the trial is no measurement"), "{report}");
        assert!(report["effect"]["region"].is_null(), "{report}");
    };
    tokio::join!(drill(INGRESSES[0]), drill(INGRESSES[1]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fault_in_another_region_does_not_measure_its_loss() {
    let line = "run @/hole.toml --rto-max 1m --region away";
    let (report, page, passed) = run_drill(Plant::Nothing, line).await;
    assert!(passed && page.contains("<header class=\"doubtful\""), "{report}");
    assert!(report["unmeasured"].to_string().contains("RPO of clients in away"), "{report}");
    assert!(report["effect"]["region"].is_null(), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_router_admin_the_responses_show_where_the_clients_are() {
    let site = Site::new(Plant::Nothing).await;
    let file = site.folder.path().join("cluster.json");
    let mut cluster: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    cluster.as_object_mut().unwrap().remove("router_admin");
    std::fs::write(&file, cluster.to_string()).unwrap();
    let (report, _) = site.drill("region-loss --fault blackhole --lose away").await;
    let error = report["error"].as_str().unwrap_or_default();
    assert!(error.contains("clients to home, which no step disrupts"), "{report}");
}
