//! The evidence of three regions `a`, `b` and `c` of one node each, whose ids are 1 to 3. Every copy of a table
//! is current and open to all callers until a test changes that.

use super::evidence::Evidence;
use crate::types::*;

pub(crate) const REGIONS: [&str; 3] = ["a", "b", "c"];

pub(crate) fn names(letters: &str) -> Vec<String> {
    letters.chars().map(String::from).collect()
}

/// A router with this order of regions, which is in the first.
pub(crate) fn router(order: &str) -> RouterStatus {
    let regions = names(order).into_iter().map(|name| RoutedRegion {
        name,
        healthy: true,
        knows_tables: Some(true),
        ..RoutedRegion::default()
    });
    RouterStatus {
        region: order[..1].to_owned(),
        group: names(order),
        failover_order: Some(names(&order[1..])),
        regions: regions.collect(),
        leave_after_ms: Some(1_000),
        follow_routers: true,
        ..RouterStatus::default()
    }
}

/// A cluster with the manual policy and one router, whose table is named `t`.
#[derive(Clone)]
pub(crate) struct Case {
    pub evidence: Evidence,
    /// What all views have in common.
    pub shared: RegionEvidence,
}

impl Case {
    pub(crate) fn empty() -> Case {
        let nodes = (1..).zip(REGIONS).map(|(node, region)| NodeEvidence {
            node,
            region: region.to_owned(),
            reactivates_standbys: true,
            live_nodes: vec![1, 2, 3],
            disk_room_bytes: Some(1 << 40),
            cores: 4,
            cores_used: Some(0.1),
            view: Some(RegionEvidence::default()),
            ..NodeEvidence::default()
        });
        let regions = (1..).zip(REGIONS).map(|(node, name)| RegionFacts {
            name: name.to_owned(),
            nodes: vec![node],
            ..RegionFacts::default()
        });
        let routers = vec![("r0".to_owned(), router("abc"))];
        Case {
            evidence: Evidence { nodes: nodes.collect(), routers, ..Evidence::default() },
            shared: RegionEvidence {
                has_takeovers: true,
                global_voters: vec![1, 2, 3],
                regions: regions.collect(),
                ..RegionEvidence::default()
            },
        }
    }

    pub(crate) fn regional(region: &str) -> Case {
        let mut case = Case::empty();
        case.add_copy(region, 7);
        case
    }

    pub(crate) fn global(regions: &str) -> Case {
        let mut case = Case::empty();
        let replicas = names(regions).into_iter().map(|region| ReplicaFacts {
            region,
            state: ReplicaState::Active,
            confirms_writes: true,
            is_awaited: true,
            heir: None,
        });
        case.shared.global_tables.push(GlobalTableFacts {
            name: "t".to_owned(),
            id: 7,
            replicas: replicas.collect(),
            ..GlobalTableFacts::default()
        });
        for region in names(regions) {
            case.add_copy(&region, 7);
        }
        case
    }

    pub(crate) fn node(&mut self, region: &str) -> &mut NodeEvidence {
        self.evidence.nodes.iter_mut().find(|node| node.region == region).unwrap()
    }

    pub(crate) fn add_copy(&mut self, region: &str, id: u64) {
        let others = REGIONS.into_iter().filter(|other| *other != region).map(str::to_owned);
        let copy = LocalTableFacts {
            name: "t".to_owned(),
            id,
            created_ms: Some(0),
            lag_ms: others.clone().map(|origin| (origin, 100)).collect(),
            unconfirmed_changes_by: others.map(|target| (target, 0)).collect(),
            access: Some(TableAccess { is_open: true, grants: Vec::new() }),
            ..LocalTableFacts::default()
        };
        self.node(region).view.as_mut().unwrap().tables.push(copy);
    }

    /// Records the newest run, in which the table recovered from the loss of `region`.
    pub(crate) fn add_run(&mut self, region: &str, rto_ms: u64) {
        let at_ms = self.evidence.measurements.len() as u64 + 1;
        self.evidence.measurements.push(Measurement {
            region: region.to_owned(),
            table: "t".to_owned(),
            outcome: TableOutcome::Recovered,
            rto_ms: Some(rto_ms),
            at_ms,
            ..Measurement::default()
        });
    }

    pub(crate) fn copy(&mut self, region: &str) -> &mut LocalTableFacts {
        &mut self.node(region).view.as_mut().unwrap().tables[0]
    }

    pub(crate) fn table(&mut self) -> &mut GlobalTableFacts {
        &mut self.shared.global_tables[0]
    }

    pub(crate) fn with_routers(mut self, orders: &[&str]) -> Case {
        let routers =
            orders.iter().enumerate().map(|(at, order)| (format!("r{at}"), router(order)));
        self.evidence.routers = routers.collect();
        self
    }

    pub(crate) fn automatic(mut self) -> Case {
        self.evidence.nodes.iter_mut().for_each(|node| node.has_auto_policy = true);
        self
    }

    pub(crate) fn kill(&mut self, id: u64) {
        self.evidence.nodes.retain(|node| node.node != id);
        self.evidence.nodes.iter_mut().for_each(|node| node.live_nodes.retain(|it| *it != id));
    }

    pub(crate) fn evidence(&self) -> Evidence {
        let mut evidence = self.evidence.clone();
        for view in evidence.nodes.iter_mut().filter_map(|node| node.view.as_mut()) {
            *view = RegionEvidence { tables: view.tables.clone(), ..self.shared.clone() };
        }
        evidence
    }
}
