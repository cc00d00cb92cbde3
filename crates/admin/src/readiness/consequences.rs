//! The triggers and plans that stop with a region, and the protections that its survivors lack.

use super::tables::survivors;
use crate::cluster_model::loss::Loss;
use crate::types::{MissingProtection, StoppingKind, StoppingWork};
use std::collections::BTreeMap;

pub(super) fn stopping(loss: &Loss<'_>) -> Vec<StoppingWork> {
    let mut all = triggers(loss);
    let region = loss.region;
    let cluster = loss.after.cluster;
    let mut kinesis = Vec::new();
    // The tables, grouped by plan and by whether another region can back them up.
    let mut plans: BTreeMap<(&str, bool), Vec<String>> = BTreeMap::new();
    for table in cluster.application_tables() {
        let Some(copy) = table.copy_in(region) else { continue };
        kinesis.extend(copy.has_kinesis.then(|| copy.name.clone()));
        for plan in &copy.plans {
            let is_able =
                |other: &str| cluster.view(other).is_some_and(|it| !it.unable_plans.contains(plan));
            let others = survivors(loss, table);
            let has_successor = !others.is_empty() && others.into_iter().all(is_able);
            plans.entry((plan.as_str(), has_successor)).or_default().push(copy.name.clone());
        }
    }
    if !kinesis.is_empty() {
        all.push(StoppingWork {
            kind: StoppingKind::Kinesis,
            name: "kinesis".to_owned(),
            tables: kinesis,
            continues_elsewhere: false,
            consequence: format!("delivers nothing until {region} returns"),
        });
    }
    for ((plan, has_successor), tables) in plans {
        let consequence = match (has_successor, loss.is_automatic) {
            (true, true) => "continues in another region".to_owned(),
            (true, false) => format!("takes no backups until an operator marks {region} Lost"),
            (false, _) => {
                "stops, because the survivors lack the table, the archive or the vault".to_owned()
            }
        };
        all.push(StoppingWork {
            kind: StoppingKind::Plan,
            name: plan.to_owned(),
            tables,
            continues_elsewhere: has_successor && loss.is_automatic,
            consequence,
        });
    }
    all
}

fn triggers(loss: &Loss<'_>) -> Vec<StoppingWork> {
    let region = loss.region;
    let cluster = loss.after.cluster;
    let mut all = Vec::new();
    for trigger in cluster.newest.triggers.iter().filter(|it| it.options.paused != Some(true)) {
        let table = cluster.tables.get(trigger.table.as_str());
        let continues_elsewhere = match (trigger.region.as_deref(), table) {
            (Some(own), _) if own == region => false,
            (None, Some(table)) if table.id_in(region).is_some() => {
                !survivors(loss, table).is_empty()
            }
            _ => continue,
        };
        all.push(StoppingWork {
            kind: StoppingKind::Trigger,
            name: trigger.name.clone(),
            tables: vec![trigger.table.clone()],
            continues_elsewhere,
            consequence: match continues_elsewhere {
                true => format!(
                    "continues in the other regions, but the backlog of {region} waits for it"
                ),
                false => format!("delivers nothing until {region} returns"),
            },
        });
    }
    all
}

pub(super) fn missing_protections(loss: &Loss<'_>) -> Vec<MissingProtection> {
    let mut missing: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    for table in loss.after.cluster.application_tables() {
        let Some(own) = table.copy_in(loss.region) else { continue };
        for region in survivors(loss, table) {
            let Some(other) = table.copy_in(region) else { continue };
            for protection in own.protections.iter().filter(|it| !other.protections.contains(*it)) {
                missing.entry((region, protection.as_str())).or_default().push(own.name.clone());
            }
        }
    }
    let rows = missing.into_iter().map(|((region, protection), tables)| MissingProtection {
        region: region.to_owned(),
        protection: protection.to_owned(),
        tables,
    });
    rows.collect()
}
