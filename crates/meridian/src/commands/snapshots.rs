//! The whole output of `status` and `readiness`, from constructed responses of three regions with three nodes each.
//!
//! The expected text is in `snapshots/`. `MERIDIAN_REWRITE=1` regenerates it.

use super::advice::Advice;
use super::{readiness, status};
use meridian_admin::assessment::assess;
use meridian_admin::health::routers::RouterCheck;
use meridian_admin::health::summary::{SummaryInputs, summarize};
use meridian_admin::health::{self, Observations, Report, judge, merged, outage};
use meridian_admin::readiness::{Evidence, predict, summary};
use meridian_admin::types::*;

const CLUSTER: &str = "prod/cluster.json";
const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "ap-northeast-1"];
/// 2026-11-28 07:30:59 UTC.
const NOW_MS: u64 = 1_795_851_059_000;
const OUTAGE_MS: u64 = 180_000;
const IDLE_LAG_MS: u64 = 900;

struct Table {
    name: String,
    regions: &'static [&'static str],
}

fn table(name: &str, regions: &'static [&'static str]) -> Table {
    Table { name: name.to_owned(), regions }
}

fn node_ids(region: &str) -> Vec<u64> {
    let first = 3 * REGIONS.iter().position(|it| *it == region).unwrap() as u64 + 1;
    (first..first + 3).collect()
}

struct Scene {
    tables: Vec<Table>,
    /// The region whose nodes have all stopped.
    down: Option<&'static str>,
}

impl Scene {
    fn running(&self) -> Vec<&'static str> {
        REGIONS.into_iter().filter(|region| Some(*region) != self.down).collect()
    }

    fn router(&self) -> RouterStatus {
        let running = Vec::from_iter(self.running().into_iter().map(str::to_owned));
        let regions = REGIONS.map(|name| {
            let is_down = Some(name) == self.down;
            let unreachable = self.tables.iter().filter(|it| is_down && it.regions == [name]);
            RoutedRegion {
                name: name.to_owned(),
                current: name == running[0],
                healthy: !is_down,
                abandoned: is_down,
                knows_tables: Some(true),
                unreachable_tables: unreachable.map(|it| it.name.clone()).collect(),
                ..RoutedRegion::default()
            }
        });
        RouterStatus {
            region: running[0].clone(),
            group: REGIONS.map(str::to_owned).to_vec(),
            failover_order: Some(running[1..].to_vec()),
            regions: regions.to_vec(),
            ..RouterStatus::default()
        }
    }

    fn status_of(&self, own: &str) -> ClusterStatus {
        let mut status = ClusterStatus {
            cluster_id: Some("c".to_owned()),
            feature_level: 5,
            node: node_ids(own)[0],
            region: own.to_owned(),
            health: vec![RegionHealth { region: own.to_owned(), ..RegionHealth::default() }],
            ..ClusterStatus::default()
        };
        for region in [None, Some(own.to_owned())] {
            status.groups.push(GroupStatus { region, leader: Some(4), ..GroupStatus::default() });
        }
        for region in REGIONS {
            let alive = Some(region) != self.down;
            status.regions.push(RegionSummary { name: region.to_owned(), ..Default::default() });
            status.nodes.extend(node_ids(region).into_iter().map(|id| NodeStatus {
                id,
                region: region.to_owned(),
                alive,
                client: format!("10.0.0.{id}:8000"),
                silent_ms: Some(if alive { 0 } else { OUTAGE_MS }),
                ..NodeStatus::default()
            }));
        }
        status
    }

    fn copy_of(&self, table: &Table, id: u64, own: &str) -> LocalTableFacts {
        let mut copy = LocalTableFacts {
            name: table.name.clone(),
            id,
            access: Some(TableAccess { is_open: true, grants: Vec::new() }),
            ..LocalTableFacts::default()
        };
        for &other in table.regions.iter().filter(|other| **other != own) {
            let lag_ms = if Some(other) == self.down { OUTAGE_MS } else { IDLE_LAG_MS };
            copy.lag_ms.insert(other.to_owned(), lag_ms);
            copy.unconfirmed_changes_by.insert(other.to_owned(), 0);
        }
        copy
    }

    fn view_of(&self, own: &str) -> RegionEvidence {
        let regions = REGIONS.map(|name| RegionFacts {
            name: name.to_owned(),
            nodes: node_ids(name),
            ..RegionFacts::default()
        });
        let mut view = RegionEvidence {
            has_takeovers: true,
            global_voters: vec![1, 4, 7],
            regions: regions.to_vec(),
            ..RegionEvidence::default()
        };
        for (id, table) in (1..).zip(&self.tables) {
            if table.regions.contains(&own) {
                view.tables.push(self.copy_of(table, id, own));
            }
            let replicas = table.regions.iter().map(|region| ReplicaFacts {
                region: (*region).to_owned(),
                state: ReplicaState::Active,
                ..ReplicaFacts::default()
            });
            if table.regions.len() > 1 {
                view.global_tables.push(GlobalTableFacts {
                    name: table.name.clone(),
                    id,
                    replicas: replicas.collect(),
                    ..GlobalTableFacts::default()
                });
            }
        }
        view
    }

    fn evidence(&self) -> Evidence {
        let live_nodes = Vec::from_iter(self.running().into_iter().flat_map(node_ids));
        let routers = vec![("http://router".to_owned(), self.router())];
        let mut evidence = Evidence { routers, ..Evidence::default() };
        for region in self.running() {
            let mut view = Some(self.view_of(region));
            evidence.nodes.extend(node_ids(region).into_iter().map(|node| NodeEvidence {
                node,
                region: region.to_owned(),
                live_nodes: live_nodes.clone(),
                disk_room_bytes: Some(1 << 40),
                cores: 4,
                cores_used: Some(0.1),
                view: view.take(),
                ..NodeEvidence::default()
            }));
        }
        evidence
    }

    fn status(&self) -> String {
        let statuses = Vec::from_iter(self.running().into_iter().map(|it| self.status_of(it)));
        let assessments = assess(&self.evidence());
        let router = self.router();
        let traffic_to = [router.region.clone()];
        let mut observed = Observations {
            evidence: health::Evidence::of(&statuses),
            status: merged(statuses),
            silent_regions: self.down.map(str::to_owned).into_iter().collect(),
            assessments: &assessments,
            ..Observations::default()
        };
        outage::add_regional_tables(&mut observed.status, &router);
        let admin = "http://router".to_owned();
        observed.routers.push(RouterCheck { admin, status: Ok(router), is_partial: false });
        let summary = summarize(&SummaryInputs {
            status: &observed.status,
            report: &judge(&observed, Report::default()),
            assessments: Some(assessments.as_slice()),
            records: &[],
            traffic_to: &traffic_to,
            is_playground: false,
            now_ms: NOW_MS,
        });
        status::page(CLUSTER, &summary, &Advice::default()).render(false)
    }

    fn readiness(&self) -> String {
        let summary = summary::summarize(&predict(&self.evidence()));
        readiness::page(CLUSTER, &summary, &Advice::default()).render(false)
    }

    fn assert_snapshots(&self, name: &str) {
        assert_snapshot(&format!("status-{name}"), &self.status());
        assert_snapshot(&format!("readiness-{name}"), &self.readiness());
    }
}

fn assert_snapshot(name: &str, text: &str) {
    assert!(text.lines().all(|line| line.chars().count() <= 100), "{name} is too wide:\n{text}");
    let file = format!("{}/src/commands/snapshots/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    let actual = format!("{text}\n");
    if std::env::var_os("MERIDIAN_REWRITE").is_some() {
        std::fs::write(&file, &actual).unwrap();
    }
    let expected = std::fs::read_to_string(&file).unwrap();
    assert!(actual == expected, "{name} differs; MERIDIAN_REWRITE=1 accepts this text:\n{actual}");
}

#[test]
fn a_healthy_cluster() {
    let tables = vec![table("music", &REGIONS), table("orders", &REGIONS)];
    let scene = Scene { tables, down: None };
    scene.assert_snapshots("healthy");
    assert!(scene.status().lines().count() <= 15);
}

#[test]
fn an_outage() {
    let tables = vec![
        table("music", &REGIONS),
        table("orders", &REGIONS),
        table("sessions", &["us-east-1"]),
    ];
    Scene { tables, down: Some("us-east-1") }.assert_snapshots("outage");
}

#[test]
fn thousands_of_tables() {
    let tables = (0..2_500).map(|number| {
        let regions: &[&str] = if number < 100 { &["us-east-1"] } else { &REGIONS };
        table(&format!("table-{number:04}"), regions)
    });
    Scene { tables: tables.collect(), down: None }.assert_snapshots("2500-tables");
}

#[test]
fn a_healthy_status_has_15_lines_at_most_wherever_the_tables_are() {
    let placements: [&[&str]; 4] = [
        &REGIONS,
        &["us-east-1", "eu-west-1"],
        &["us-east-1", "ap-northeast-1"],
        &["eu-west-1", "ap-northeast-1"],
    ];
    let tables = (0..2_500).map(|number| table(&format!("table-{number}"), placements[number % 4]));
    let text = Scene { tables: tables.collect(), down: None }.status();
    assert!(text.contains("✓ Healthy.") && text.lines().count() <= 15, "{text}");
}
