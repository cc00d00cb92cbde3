//! Runs the drills against a mock cluster that implements only their contract, both correctly and
//! with planted faults, to show that the drills can fail.

mod bystander;
mod client_region;
mod load_balancer;
mod overload;
mod plant;
mod world;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser as _;
use serde_json::Value;

use crate::cli::args::{GlobalOptions, Output};
use crate::cli::command::DrillArgs;
use crate::safety::journal::Journal;
use crate::workload::load::eventually;
use bystander::Bystander;
use plant::Plant;
use world::{Shared, World};

/// A pause of the machine that lasts this long invalidates a drill's measurements.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// The maximum number of attempts to run a drill without such a pause.
const DRILLS_MAX: usize = 4;

#[derive(clap::Parser)]
struct Program {
    #[command(flatten)]
    drill: DrillArgs,
}

/// Runs a drill on a cluster with this bug planted. Returns the report, its HTML page, and whether the drill passed.
/// `BALANCER` in the line is the URL of a load balancer in front of the nodes.
async fn run_drill(plant: Plant, line: &str) -> (Value, String, bool) {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let watch = tokio::spawn(await_machine_pause());
        let site = Site::new(plant).await;
        let line = line.replace("BALANCER", &World::serve_balancer(&site.world).await);
        let (report, page) = site.drill(&line).await;
        assert!(site.bystander.is_unharmed());
        if !watch.is_finished() || attempts == DRILLS_MAX {
            watch.abort();
            assert_eq!(World::state(&site.world), INITIAL_STATE, "{report}");
            let passed = report["verdict"] == "passed";
            return (report, page, passed);
        }
    }
}

/// Returns when the machine has paused.
async fn await_machine_pause() {
    let mut checked_at = Instant::now();
    while checked_at.elapsed() < PAUSE_MAX {
        checked_at = Instant::now();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The region is Active, and has neither a fault nor the drill's table.
const INITIAL_STATE: (&str, bool, bool) = ("Active", false, false);

struct Site {
    folder: tempfile::TempDir,
    world: Shared,
    bystander: Bystander,
}

impl Site {
    async fn new(plant: Plant) -> Site {
        let folder = tempfile::tempdir().unwrap();
        let (world, cluster, bystander) = World::serve(plant).await;
        std::fs::write(folder.path().join("cluster.json"), cluster.to_string()).unwrap();
        let scenario = "[objectives]\nrto_max = '1ms'\n[[step]]\nfault = 'blackhole'\nfor = '3s'";
        std::fs::write(folder.path().join("hole.toml"), scenario).unwrap();
        let late = "[[step]]\nat = '7s'\nfault = 'blackhole'\nfor = '3s'";
        std::fs::write(folder.path().join("late-hole.toml"), late).unwrap();
        Site { folder, world, bystander }
    }

    /// Runs a command line in which `@` is the site's folder.
    async fn run(&self, line: &str) -> anyhow::Result<ExitCode> {
        let words = format!("drill {line} --state-dir @/state")
            .replace('@', self.folder.path().to_str().unwrap());
        let args = Program::try_parse_from(words.split(' ')).unwrap().drill;
        Box::pin(crate::run(
            args,
            GlobalOptions {
                cluster: Some(self.folder.path().join("cluster.json")),
                output: Output::Text,
            },
        ))
        .await
    }

    /// Runs a short drill, and checks that every report carries the verdict of the exit status.
    async fn drill(&self, line: &str) -> (Value, String) {
        let quick = "--trials 1 --rate 50 --clients 4 --warmup 300ms --warmup-jitter 200ms --window 1s --cooldown 300ms";
        let timeout =
            if line.contains("--recovery-timeout") { "" } else { " --recovery-timeout 20s" };
        let ended =
            self.run(&format!("{line} {quick}{timeout} --seed 7 --yes --report @/report")).await;
        let read =
            |name| std::fs::read_to_string(self.folder.path().join("report").join(name)).unwrap();
        let report: Value = serde_json::from_str(&read("report.json")).unwrap();
        let page = read("report.html");
        let verdict = report["verdict"].as_str().unwrap();
        let status = [("passed", 0), ("failed", 1), ("objective_missed", 3)]
            .iter()
            .find(|one| one.0 == verdict)
            .unwrap()
            .1;
        assert_eq!(ended.unwrap_or(ExitCode::FAILURE), ExitCode::from(status), "{report}");
        assert!(page.contains(&format!("data-verdict=\"{verdict}\"")), "{page}");
        assert!(read("junit.xml").contains(&format!("name=\"verdict\" value=\"{verdict}\"")));
        (report, page)
    }
}

fn number(trial: &Value, field: &str) -> f64 {
    trial[field].as_f64().unwrap_or_else(|| panic!("{field} in {trial}"))
}

const BLACK_HOLE: &str = "region-loss --fault blackhole";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sound_cluster_loses_nothing() {
    let (report, page, passed) = run_drill(Plant::Nothing, BLACK_HOLE).await;
    let trial = &report["trials"][0];
    assert!(passed, "{report} {page}");
    assert_eq!(number(trial, "lost"), 0.0);
    assert_eq!(trial["regions_equal"], true);
    // The mock cluster replicates after 300 ms, and fails over after 300 ms.
    let rto = number(trial, "rto_ms");
    let rpo = number(&trial["measures"], "rpo_ms_drill_table");
    assert!((250.0..60_000.0).contains(&rto), "{rto}");
    assert!((20.0..1000.0).contains(&rpo), "{rpo}");
    let missing = number(trial, "rpo_writes");
    assert!(missing >= 3.0, "{missing}");
    assert_eq!(number(trial, "stranded"), missing);
    assert!(number(trial, "merged") > 0.0);
    assert!(number(trial, "gap_ms_max") >= 250.0);
    assert!(number(trial, "unknown") > 0.0);
    assert!(number(trial, "rpo_ms") >= 5_000.0, "the application's write is older: {trial}");
    assert!(number(&trial["measures"], "lost_updates_failover") > 0.0, "{trial}");
    assert_eq!(number(&trial["measures"], "lost_updates_failback"), 0.0);
    assert!(report["summary"]["departure_ms"]["p50"].is_number());
    assert_eq!(
        trial["user_tables"],
        serde_json::json!([{"table": "orders", "stranded": 1, "conflicts": 1}])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_failback_still_counts_the_stranded_writes() {
    let (report, _, passed) = run_drill(Plant::LosesFailbackResponse, BLACK_HOLE).await;
    assert!(passed, "{report}");
    assert_eq!(report["trials"][0]["user_tables"][0]["stranded"], 1, "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pid_that_is_not_the_nodes_is_not_signalled() {
    let (report, page, passed) = run_drill(Plant::Nothing, "region-loss --start-node true").await;
    assert!(passed, "{report}");
    assert!(page.contains("a crash fault is injected instead of a signal"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fault_without_effect_fails_the_trial() {
    for (plant, line) in [
        (Plant::IgnoresFaults, "run @/hole.toml --rto-max 1m"),
        (Plant::Nothing, "region-loss --stop-node true --start-node true"),
    ] {
        let (report, page, _) = run_drill(plant, line).await;
        assert_eq!(report["verdict"], "failed");
        assert!(page.contains("of home did not take effect on node 0"), "{page}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missed_objective_is_the_verdict_only_if_nothing_else_is_wrong() {
    for (plant, line, verdict) in [
        (Plant::Nothing, "run @/hole.toml", "objective_missed"),
        (Plant::ForgetsStranded, "run @/hole.toml", "failed"),
        (Plant::Nothing, "run @/hole.toml --rto-max 1m", "passed"),
    ] {
        let (report, ..) = run_drill(plant, line).await;
        assert_eq!(report["verdict"], verdict, "{report}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_that_stays_down_misses_the_objective_that_the_drills_table_meets() {
    let (report, page, _) = run_drill(Plant::StuckTable, "run @/hole.toml --rto-max 2s").await;
    assert_eq!(report["verdict"], "objective_missed", "{report}");
    let table = |name: &str| {
        report["tables"].as_array().unwrap().iter().find(|one| one["table"] == name).unwrap()
    };
    let carts = table("carts");
    let orders = table("orders");
    let regional = table("regional");
    assert!(number(orders, "rto_ms") >= 2_500.0 && orders["is_met"] == false, "{orders}");
    assert!(number(carts, "rto_ms") < number(orders, "rto_ms"), "{report}");
    assert!(regional["outcome"] == "unavailable" && regional["is_met"].is_null(), "{regional}");
    assert!(page.contains("Table orders: RTO"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_that_is_denied_fails_the_drill_although_probes_succeed() {
    let (report, page, _) = run_drill(Plant::DeniesApplication, BLACK_HOLE).await;
    assert_eq!(report["verdict"], "failed", "{report}");
    let carts = &report["tables"][0];
    assert_eq!(carts["outcome"], "not_recovered", "{carts}");
    assert_eq!(carts["traffic"]["failed"]["value"], 20, "{carts}");
    assert!(page.contains("kept failing with AccessDeniedException"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_names_what_an_unprepared_cluster_lacks() {
    for (line, refusal) in [
        ("region-loss --start-node true", "process on this host"),
        ("region-loss --fault blackhole --lose away", "which no step disrupts"),
        ("evacuate", "until these tables have a replica in another region: orders"),
    ] {
        let (_, page, passed) = run_drill(Plant::Unprepared, line).await;
        assert!(!passed && page.contains(refusal), "{page}");
    }
    let (_, page, _) = run_drill(Plant::Unprepared, BLACK_HOLE).await;
    assert!(page.contains("unavailable while home is down: orders"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_checks_the_plan_and_leaves_no_trace() {
    let site = Site::new(Plant::Unprepared).await;
    for (line, refusal) in [
        (BLACK_HOLE, None),
        ("restore", None),
        ("growth", None),
        ("evacuate --keep-regional", None),
        ("evacuate", Some("--keep-regional")),
        ("run region-crash", Some("[node_settings]")),
    ] {
        let ended = site.run(&format!("{line} --dry-run --yes --report @/report")).await;
        match refusal {
            None => assert_eq!(ended.unwrap(), ExitCode::SUCCESS, "{line}"),
            Some(hint) => assert!(ended.unwrap_err().to_string().contains(hint), "{line}"),
        }
        assert_eq!(World::state(&site.world), INITIAL_STATE, "{line}");
        assert!(["report", "state"].iter().all(|name| !site.folder.path().join(name).exists()));
    }
}

const KEY_HINT: &str = "meridian key create owner --tables '*' --manage-tables";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_finds_that_the_key_cannot_use_the_drills_table() {
    for operation in ["DescribeTable", "DeleteTable"] {
        let site = Site::new(Plant::Denies(operation)).await;
        for line in [BLACK_HOLE, "restore", "growth"] {
            let ended = site.run(&format!("{line} --dry-run --report @/report")).await;
            let error = ended.unwrap_err().to_string();
            assert!(error.contains(KEY_HINT), "{operation}, {line}: {error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_whose_key_is_refused_is_no_evidence_and_leaves_nothing_to_undo() {
    for operation in ["DescribeTable", "DeleteTable", "CreateTable"] {
        let site = Site::new(Plant::Denies(operation)).await;
        let (report, _) = site.drill(BLACK_HOLE).await;
        assert_eq!(report["verdict"], "failed", "{report}");
        assert_eq!(report["effect"]["changed_nothing"], true, "{report}");
        let error = report["error"].as_str().unwrap();
        assert!(error.contains(KEY_HINT) && !error.contains("__type"), "{error}");
        assert!(!report["warnings"].to_string().contains("cannot delete"), "{report}");
        assert!(Journal::open_abandoned(&site.folder.path().join("state")).is_empty());
        assert_eq!(World::state(&site.world), INITIAL_STATE);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn allow_faults_false_forbids_every_method() {
    for line in
        [BLACK_HOLE, "region-loss --stop-node true --start-node true", "node-loss --fault stop"]
    {
        let (report, page, passed) = run_drill(Plant::ForbidsFaults, line).await;
        assert!(!passed && page.contains("forbids every fault"), "{report}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_allow_faults_only_a_preset_injects_a_blackhole() {
    let (report, _, passed) = run_drill(Plant::NoFaultSetting, BLACK_HOLE).await;
    assert!(passed, "{report}");
    let (_, page, passed) = run_drill(Plant::NoFaultSetting, "run @/hole.toml").await;
    assert!(!passed && page.contains("set allow_faults = true"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_report_names_its_cluster_and_only_a_region_that_has_left() {
    for (plant, line, region, is_planned) in [
        (Plant::Nothing, BLACK_HOLE, Some("home"), false),
        (Plant::Nothing, "evacuate", Some("home"), true),
        (Plant::IgnoresFaults, "run @/hole.toml", None, false),
        (Plant::Nothing, "region-loss --stop-node false --start-node true", None, false),
        (Plant::ForbidsFaults, BLACK_HOLE, None, false),
    ] {
        let (report, page, _) = run_drill(plant, line).await;
        let effect = &report["effect"];
        assert_eq!(effect["region"].as_str(), region, "{line}: {report}");
        assert_eq!(effect["is_planned"], is_planned, "{line}");
        assert_eq!(effect["changed_nothing"], plant == Plant::ForbidsFaults, "{line}");
        assert_eq!(report["cluster"]["is_temporary"], false);
        assert!(page.contains("cluster.json, router http://127.0.0.1:"), "{page}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_that_was_never_hit_is_not_failed_back() {
    let site = Site::new(Plant::Nothing).await;
    let (report, _) = site.drill("region-loss --stop-node false --start-node true").await;
    assert!(
        report["error"].as_str().unwrap().contains("cannot inject the kill of home"),
        "{report}"
    );
    assert_eq!((World::state(&site.world), World::epoch(&site.world)), (INITIAL_STATE, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_stop_condition_ends_the_fault_and_the_drill() {
    let site = Site::new(Plant::Nothing).await;
    let condition = site.folder.path().join("condition");
    let alarm = site.folder.path().join("alarm");
    std::fs::write(&condition, format!("test ! -e {}", alarm.display())).unwrap();
    let raise = async {
        assert!(
            eventually(Duration::from_secs(60), async || World::state(&site.world).0 == "Lost")
                .await
        );
        std::fs::write(&alarm, "").unwrap();
    };
    let ((report, page), ()) =
        tokio::join!(site.drill("run @/hole.toml --abort-unless sh<@/condition"), raise);
    assert_eq!(report["verdict"], "failed");
    assert!(page.contains("aborted by its stop condition"), "{page}");
    let failback = std::fs::read_to_string(site.folder.path().join("report/failback-home-4.json"));
    assert!(failback.unwrap().contains("orders"), "the application's stranded writes are kept");
    assert_eq!(World::state(&site.world), INITIAL_STATE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cleanup_undoes_a_killed_drill_but_leaves_the_changes_of_others() {
    for (plant, expected) in
        [(Plant::Nothing, INITIAL_STATE), (Plant::Intervention, ("Lost", false, false))]
    {
        let site = Site::new(plant).await;
        let lost = async {
            assert!(
                eventually(Duration::from_secs(60), async || World::state(&site.world).0 == "Lost")
                    .await
            );
            assert_eq!(
                site.run("cleanup").await.unwrap(),
                ExitCode::SUCCESS,
                "it leaves a running drill alone"
            );
        };
        // Dropping the drill's future undoes nothing, like SIGKILL.
        tokio::select! {
            _ = site.run("region-loss --fault blackhole --warmup 0 --warmup-jitter 0 --rate 10 --window 5m") => unreachable!(),
            () = lost => {}
        }
        assert_eq!(World::state(&site.world), ("Lost", true, true));
        let cleaned = async || {
            site.run("cleanup").await.unwrap() == ExitCode::SUCCESS
                && World::state(&site.world) == expected
        };
        assert!(eventually(Duration::from_secs(60), cleaned).await);
        assert!(Journal::open_abandoned(&site.folder.path().join("state")).is_empty());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stranded_writes_that_never_come_back_are_lost() {
    let (report, _, passed) = run_drill(Plant::ForgetsStranded, BLACK_HOLE).await;
    let trial = &report["trials"][0];
    assert!(!passed);
    assert!(number(trial, "lost") >= 3.0, "{trial}");
    assert!(number(trial, "lost") <= number(trial, "rpo_writes"), "each is counted once: {trial}");
    assert!(number(trial, "merged") < number(trial, "rpo_writes"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stranded_writes_that_are_not_listed_are_found() {
    let (report, page, passed) = run_drill(Plant::ListsNothing, BLACK_HOLE).await;
    assert!(!passed);
    assert_eq!(number(&report["trials"][0], "lost"), 0.0);
    assert!(page.contains("neither the restore nor the conflict log lists"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_that_differs_is_found() {
    let (report, page, passed) = run_drill(Plant::Corrupts, BLACK_HOLE).await;
    assert!(!passed);
    assert_eq!(report["trials"][0]["regions_equal"], false);
    assert!(page.contains("the same version"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evacuation_costs_nothing() {
    let (report, page, passed) = run_drill(Plant::Nothing, "evacuate").await;
    let trial = &report["trials"][0];
    assert!(passed, "{report} {page}");
    for field in ["rpo_writes", "rpo_ms", "lost", "failed", "unknown"] {
        assert_eq!(number(trial, field), 0.0, "{field}");
    }
    assert!(page.contains("No update was lost."), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failback_that_loses_updates_fails_the_drill() {
    for (line, is_failover) in [("evacuate", false), (BLACK_HOLE, true)] {
        let (report, page, passed) = run_drill(Plant::NoHandover, line).await;
        let lost = |name| number(&report["trials"][0]["measures"], name) > 0.0;
        assert!(!passed && page.contains("a planned move must lose none"), "{report}");
        assert!(lost("lost_updates_failback") && !lost("lost_updates_evacuation"), "{report}");
        assert_eq!(lost("lost_updates_failover"), is_failover, "{report}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_workload_is_an_objective_and_each_report_is_kept() {
    let site = Site::new(Plant::Nothing).await;
    let script = site.folder.path().join("workload");
    for (status, verdict) in [(0, "passed"), (4, "objective_missed")] {
        std::fs::write(&script, format!("echo $DRILL_REGIONS $DRILL_ENDPOINT; exit {status}"))
            .unwrap();
        let (report, _) = site.drill("evacuate --workload sh<@/workload --workload-wait 1m").await;
        assert_eq!(report["verdict"], verdict, "{report}");
        assert_eq!(report["objectives"]["workload_exit_status"]["worst"], f64::from(status));
    }
    let kept = crate::report::history::list_history(&site.folder.path().join("report"));
    assert_eq!(kept.len(), 2);
    let log = std::fs::read_to_string(kept[0].join("workload-1.log")).unwrap();
    assert!(log.starts_with("home,away http://127.0.0.1:"), "{log}");
    std::fs::write(&script, "exec sleep 600").unwrap();
    let (report, page) = site.drill("evacuate --workload sh<@/workload").await;
    assert_eq!(report["objectives"]["workload_exit_status"]["met"], Value::Null, "{report}");
    assert_eq!(report["verdict"], "passed", "{report}");
    assert!(report["unmeasured"].to_string().contains("the workload"), "{report}");
    assert!(page.contains("gave no result"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_may_stop_without_harm() {
    let (report, page, passed) = run_drill(Plant::Redundant, "node-loss --fault stop").await;
    assert!(passed, "{report} {page}");
    assert_eq!(report["fault"], "stop");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_reads_are_found() {
    let (report, page, passed) = run_drill(Plant::StaleReads, "node-loss --fault stop").await;
    assert!(!passed);
    assert_eq!(number(&report["trials"][0], "lost"), 0.0);
    assert!(page.contains("is not linearizable"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_strong_table_gets_transactions() {
    let site = Site::new(Plant::Nothing).await;
    let (report, _) = site.drill("evacuate --consistency strong --witness third").await;
    assert!(site.world.lock().unwrap().transactions > 0, "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn asynchronous_replication_does_not_pass_for_strong() {
    let line = "evacuate --consistency strong --witness third";
    let (report, page, passed) = run_drill(Plant::Nothing, line).await;
    assert!(!passed && page.contains("is not linearizable"), "{report}");
    assert_eq!(report["summary"]["leaders_in_region_percent"]["p50"], 100.0);
}
