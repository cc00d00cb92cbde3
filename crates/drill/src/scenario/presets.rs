//! The subcommands `region-loss`, `evacuate`, `node-loss` and `transactions` as scenarios.

use std::time::Duration;

use clap::ValueEnum;
use meridian_admin::fault::{CLOCK_OFFSET_MS_MAX, FaultKind};

use super::{Action, Disruption, Operation, Scenario, Scope, Step, Workload};
use crate::cli::args::{NodeFault, RegionFault, TransactionFault};

/// The duration of a wrong clock or a full disk. Every periodic task runs at least once within it.
const SLOW_FAULT_DURATION: Duration = Duration::from_secs(20);
/// How long a node is down while transactions run.
const TRANSACTION_FAULT_DURATION: Duration = Duration::from_secs(4);
const HUNG_DISK: FaultKind = FaultKind::SlowDisk { delay_ms: 0, hang: true };
/// Slower than the default latency limit, and faster than a disk that counts as stalled.
const SLOW_DISK: FaultKind = FaultKind::SlowDisk { delay_ms: 600, hang: false };

pub fn region_loss(fault: RegionFault) -> Scenario {
    let (disruption, scope) = match fault {
        RegionFault::Kill => (Disruption::Kill, Scope::Region),
        RegionFault::KillMajority => (Disruption::Kill, Scope::Majority),
        RegionFault::Blackhole => (Disruption::Admin(FaultKind::Blackhole), Scope::Region),
        RegionFault::BlackholeNet => (Disruption::DropPackets, Scope::Region),
        RegionFault::HungDisks => (Disruption::Admin(HUNG_DISK), Scope::Region),
        RegionFault::SlowDisks => (Disruption::Admin(SLOW_DISK), Scope::Region),
        RegionFault::FullDisks => (Disruption::Admin(FaultKind::FullDisk), Scope::Region),
    };
    let action = Action::Fault { disruption, scope, duration: None };
    let description = "A region is lost under load and returns.";
    preset("region-loss", name(&fault), description, Workload::Writes, vec![action])
}

pub fn evacuate() -> Scenario {
    let description = "A region is evacuated under load and returns.";
    let action = Action::Operate(Operation::Evacuate);
    preset("evacuate", "evacuate".into(), description, Workload::Writes, vec![action])
}

pub fn node_loss(fault: NodeFault) -> Scenario {
    let slow = |kind| (Disruption::Admin(kind), Some(SLOW_FAULT_DURATION));
    let (disruption, duration) = match fault {
        NodeFault::Kill => (Disruption::Kill, None),
        NodeFault::Stop => (Disruption::Stop, None),
        NodeFault::OldDisk => (Disruption::OldDisk, None),
        NodeFault::ClockAhead => slow(FaultKind::Clock { offset_ms: CLOCK_OFFSET_MS_MAX }),
        NodeFault::ClockBehind => slow(FaultKind::Clock { offset_ms: -CLOCK_OFFSET_MS_MAX }),
        NodeFault::HungDisk => (Disruption::Admin(HUNG_DISK), None),
        NodeFault::FullDisk => slow(FaultKind::FullDisk),
    };
    let action = Action::Fault { disruption, scope: Scope::AnyNode, duration };
    let description = "The leader of a partition fails under load and returns.";
    preset("node-loss", name(&fault), description, Workload::SharedKeys, vec![action])
}

pub fn transactions(fault: Option<TransactionFault>) -> Scenario {
    let action = |fault: &TransactionFault| Action::Fault {
        disruption: match fault {
            TransactionFault::Kill => Disruption::Kill,
            TransactionFault::Stop => Disruption::Stop,
            TransactionFault::Blackhole => Disruption::Admin(FaultKind::Blackhole),
        },
        scope: Scope::AnyNode,
        duration: Some(TRANSACTION_FAULT_DURATION),
    };
    let (label, faults) = match &fault {
        Some(fault) => (name(fault), std::slice::from_ref(fault)),
        None => ("each".to_owned(), TransactionFault::value_variants()),
    };
    let description = "A node fails while it coordinates transactions, and returns.";
    let actions = faults.iter().map(action).collect();
    preset("transactions", label, description, Workload::Transactions, actions)
}

/// A scenario whose trials perform one of the actions each.
fn preset(
    name: &str,
    fault: String,
    description: &str,
    workload: Workload,
    actions: Vec<Action>,
) -> Scenario {
    let only_step = |action| vec![Step { at: Duration::ZERO, action, region: None }];
    Scenario {
        name: name.to_owned(),
        fault,
        description: description.to_owned(),
        workload,
        variants: actions.into_iter().map(only_step).collect(),
        is_preset: true,
        ..Scenario::default()
    }
}

/// The value as it is written on the command line.
fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}
