//! `admin backup create` and `admin backup plan run`: take backups now, and wait for them.
//!
//! Tested by `tests/operations/security/test_protect.py`.

use crate::admin::ask::Cluster;
use anyhow::ensure;
use meridian_admin::calls;
use meridian_admin::types::{Backup, CreateBackupRequest, ProtectionsQuery, RunPlanRequest};
use meridian_control::time::iso_label;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn create(
    cluster: &Cluster,
    table: &str,
    name: Option<&str>,
) -> anyhow::Result<Value> {
    let query = ProtectionsQuery { tables: Some(table.to_owned()), windows: false };
    let survey = cluster.survey(&query).await?;
    let copies = survey.tables().remove(table).ok_or_else(|| survey.table_not_found(table))?;
    ensure!(
        copies.iter().all(|it| it.table.id == copies[0].table.id),
        "several regions have different tables with the name {table}; choose one with --in REGION"
    );
    let best = copies.iter().min_by_key(|it| {
        let is_write_region = it.table.write_region.as_deref() == Some(it.region);
        let has_archive = survey.protections[it.region].has_archive;
        (!it.table.is_complete, !has_archive, !survey.is_active(it.region), !is_write_region)
    });
    let cluster =
        cluster.of_surveyed_region(&survey, best.expect("a listed table has a copy").region);
    let time = iso_label(meridian_client::now_ms()).replace(':', "");
    let name = name.map_or_else(|| format!("manual-{time:.17}Z"), str::to_owned);
    let request = CreateBackupRequest { table: table.to_owned(), name };
    let mut backup = cluster.send_change(&calls::create_backup(&request), None).await?;
    let number = backup.number;
    let began = Instant::now();
    while !backup.available {
        ensure!(
            began.elapsed() < cluster.timeout(),
            "backup {number} is not complete yet; `meridian admin backup list` shows whether it continues"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
        // The node that responds may be electing a leader, or may not know the backup yet.
        let listed = cluster.read_any(&calls::backups()).await.unwrap_or_default();
        backup = listed.backups.into_iter().find(|it| it.number == number).unwrap_or(backup);
    }
    Ok(row(&backup))
}

pub(super) async fn run_plan(cluster: &Cluster, name: &str) -> anyhow::Result<Value> {
    let survey = cluster.survey(&ProtectionsQuery::default()).await?;
    let mut request = RunPlanRequest { name: name.to_owned(), at_ms: None };
    let began = Instant::now();
    let backups = loop {
        let mut backups = Vec::new();
        let mut waiting = 0;
        for region in survey.protections.keys() {
            let nodes = cluster.of_surveyed_region(&survey, region);
            let run = nodes.send_change(&calls::run_backup_plan(&request), None).await?;
            request.at_ms = Some(run.at_ms);
            waiting += run.waiting + run.backups.iter().filter(|it| !it.available).count();
            backups.extend(run.backups);
        }
        if waiting == 0 {
            break backups;
        }
        ensure!(
            began.elapsed() < cluster.timeout(),
            "the backups of {waiting} tables are not complete; those that have begun continue. See `meridian admin \
             operations`, and repeat the command with a longer --timeout"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let mut silent = survey.silent_regions();
    silent.retain(|region| cluster.includes(region));
    ensure!(
        silent.is_empty(),
        "the plan took {} backups, but did not run in {}, which did not respond",
        backups.len(),
        silent.join(", ")
    );
    ensure!(
        !backups.is_empty(),
        "plan {name} has no table to back up; see `meridian admin backup status`"
    );
    Ok(json!({"plan": name, "backups": Vec::from_iter(backups.iter().map(row))}))
}

fn row(backup: &Backup) -> Value {
    let Backup { region, number, table, name, at, .. } = backup;
    json!({"region": region, "number": number, "table": table, "name": name, "at": at})
}
