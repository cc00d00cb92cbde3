//! On the leader of each region group, deletes the region's tables of a drill that the cluster is undoing.

use super::propose;
use crate::node::Node;
use async_trait::async_trait;
use meridian_api::backend::{Backend, ChangeError};
use meridian_control::drills::lease::belongs_to;
use meridian_control::global::DrillCommand;
use meridian_control::region::{LocalChange, TableRecord};
use meridian_control::strong::Phase;
use meridian_control::table::TableStatus;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::{RegionTask, TickTrigger};
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct DrillTables(pub Arc<Node>);

#[async_trait]
impl RegionTask for DrillTables {
    fn follows(&self) -> TickTrigger {
        TickTrigger::RegionAndGlobal
    }

    async fn tick(&mut self, _term: u64) -> Result<NextTick, String> {
        let node = &*self.0;
        let global = node.context.control.global_state();
        let own = &node.context.options.region;
        let lease = global.drills().lease.as_ref().filter(|lease| {
            lease.undo.as_ref().is_some_and(|it| it.is_deleting && !it.cleaned.contains(own))
        });
        let Some(id) = lease.map(|lease| &lease.terms.id) else {
            return Ok(None);
        };
        // A requested replica appears in this region's catalog only later.
        let expects_replica = (global.tables().iter())
            .any(|(name, table)| belongs_to(name, id) && table.replicas.contains_key(own));
        let names = names(node, id);
        if names.is_empty() && !expects_replica {
            let cleaned = DrillCommand::Cleaned { id: id.clone(), region: own.clone() };
            propose(&node.context, vec![cleaned]).await.map_err(|error| error.to_string())?;
        }
        let mut result = Ok(Some(INTERVAL));
        for name in names {
            let Some(table) = node.context.visible_table(&name) else { continue };
            if let Err(error) = delete(node, &table).await {
                result = Err(format!("cannot delete table {name} yet: {error}"));
            }
        }
        result
    }
}

fn names(node: &Node, drill: &str) -> Vec<String> {
    let state = node.context.control.region_state();
    let tables =
        state.tables().values().filter(|it| it.is_visible() && belongs_to(&it.name, drill));
    tables.map(|table| table.name.clone()).collect()
}

/// Takes the next step towards the deletion of a table.
async fn delete(node: &Node, table: &TableRecord) -> Result<(), ChangeError> {
    if table.status == TableStatus::Deleting {
        return Ok(());
    }
    // A strong table must become regional first.
    if let Some(strong) = table.strong() {
        if strong.home == node.context.options.region && strong.phase == Phase::Shared {
            node.make_regional(&table.name).await?;
        }
        return Ok(());
    }
    for backup in node.backups() {
        if backup.table == table.id {
            node.delete_backup(backup.id).await?;
        }
    }
    // Deleting a table with point-in-time recovery would leave a backup.
    if table.own.recovery.is_some() {
        node.change_local_settings(&table.name, LocalChange::Recovery(None)).await?;
    }
    Backend::delete_table(node, &table.name).await.map(drop)
}
