//! Recreates and resumes the activities of a lost cluster: triggers, Kinesis destinations and backup plans. They are
//! created paused, because they affect other systems. This module also restores the recovery objectives.
//!
//! # Invariants
//!
//! - Nothing that this module creates is running, and it replaces nothing that exists.
//! - A trigger or plan that was paused in the lost cluster is not resumed.
//!
//! Tested by `tests/operations/backup/test_vault_recovery.py`.

use super::placement::{RegionMap, missing_regions_message};
use super::tables::Recovery;
use crate::recovery::report::Report;
use crate::recovery::target::{Catalog, POLL_INTERVAL, Target, send, send_until_accepted};
use anyhow::{Context, anyhow, bail, ensure};
use meridian_admin::calls;
use meridian_admin::types::{
    ApplyPlanRequest, BackupPlan, CreateTriggerRequest, KinesisState, KinesisStream, Objective,
    RecoverKinesisRequest, TriggerDescription, TriggerOptions, UpdateTriggerRequest,
};
use serde_json::json;

const NOT_RECOVERED: &str = "this cluster does not have it; run the command without --resume first";

/// The state in which the command leaves an activity.
type State = anyhow::Result<&'static str>;

pub(super) struct Activities<'a> {
    target: &'a Target,
    map: &'a RegionMap,
    resumes: bool,
    is_dry_run: bool,
    triggers: Vec<TriggerDescription>,
    plans: Vec<BackupPlan>,
    objectives: Vec<Objective>,
    catalog: Catalog,
}

impl<'a> Activities<'a> {
    pub async fn new(
        target: &'a Target,
        map: &'a RegionMap,
        resumes: bool,
        is_dry_run: bool,
    ) -> anyhow::Result<Self> {
        Ok(Activities {
            target,
            map,
            resumes,
            is_dry_run,
            triggers: send(&target.all, calls::triggers()).await?.triggers,
            plans: send(&target.all, calls::backup_plans()).await?.plans,
            objectives: send(&target.all, calls::objectives()).await?.objectives,
            catalog: target.catalog().await?,
        })
    }

    /// `has_table` is false if the trigger's table should have been recovered and was not.
    pub async fn trigger(&self, lost: &TriggerDescription, has_table: bool, report: &mut Report) {
        let state = match has_table {
            true => self.trigger_state(lost).await,
            false => Err(anyhow!("its table {} was not restored", lost.table)),
        };
        let region = lost.region.as_deref().and_then(|it| self.map.get(it));
        let activity =
            Activity { kind: "trigger", name: &lost.name, table: Some(&lost.table), region };
        activity.record(report, state);
    }

    async fn trigger_state(&self, lost: &TriggerDescription) -> State {
        let paused = |it, options| TriggerOptions { paused: Some(it), ..options };
        if let Some(existing) = self.triggers.iter().find(|it| it.name == lost.name) {
            ensure!(
                existing.table == lost.table,
                "a trigger of table {} has its name",
                existing.table
            );
            if existing.options.paused != Some(true) {
                return Ok("running");
            }
            if !self.resumes || lost.options.paused == Some(true) {
                return Ok("paused");
            }
            if self.is_dry_run {
                return Ok("planned");
            }
            let options = paused(false, TriggerOptions::default());
            let request = UpdateTriggerRequest { name: lost.name.clone(), options };
            return send(&self.target.all, calls::update_trigger(&request))
                .await
                .map(|_| "running");
        }
        ensure!(!self.resumes, NOT_RECOVERED);
        let nodes = match lost.region.as_deref() {
            Some(region) => self
                .target
                .region(self.map.get(region).with_context(|| missing_regions_message(&[region]))?),
            None => &self.target.all,
        };
        if self.is_dry_run {
            return Ok("planned");
        }
        let request = CreateTriggerRequest {
            name: lost.name.clone(),
            table: lost.table.clone(),
            origin: lost.region.is_none(),
            // A new replica's stream may begin with its backfill.
            from_trim_horizon: false,
            allow_missing_stream: true,
            options: paused(true, lost.options.clone()),
        };
        send(nodes, calls::create_trigger(&request)).await.map(|_| "paused")
    }

    pub async fn destinations(
        &self,
        recovery: &Recovery<'_>,
        has_table: bool,
        report: &mut Report,
    ) {
        let table = recovery.table;
        let placement = &recovery.placement;
        for (lost, listed) in table.listings.iter().filter(|(it, _)| table.regions.contains(it)) {
            let Some(stream) = &listed.kinesis else { continue };
            let serves_table =
                |it: &&str| *it == placement.home || placement.replicas.iter().any(|one| one == it);
            let region = self.map.get(lost).filter(serves_table);
            let state = match region.filter(|_| has_table) {
                Some(region) => self.destination_state(table.name, region, stream).await,
                None => {
                    Err(anyhow!("its table {} was not restored in the place of {lost}", table.name))
                }
            };
            let activity = Activity {
                kind: "Kinesis destination",
                name: &stream.stream_arn,
                table: Some(table.name),
                region,
            };
            activity.record(report, state);
        }
    }

    async fn destination_state(&self, table: &str, region: &str, stream: &KinesisStream) -> State {
        let existing = self.catalog[region].get(table).and_then(|it| it.kinesis.as_ref());
        if let Some(existing) = existing {
            let arn = &existing.stream_arn;
            ensure!(
                *arn == stream.stream_arn,
                "table {table} has the destination {arn} in {region}"
            );
            match existing.state {
                KinesisState::Active => return Ok("running"),
                KinesisState::Enabling if !self.resumes => return Ok("running"),
                _ if !self.resumes => return Ok("paused"),
                _ => {}
            }
        }
        ensure!(existing.is_some() || !self.resumes, NOT_RECOVERED);
        if self.is_dry_run {
            return Ok("planned");
        }
        let request = RecoverKinesisRequest {
            table: table.to_owned(),
            stream: stream.clone(),
            enable: self.resumes,
        };
        send_until_accepted(self.target.region(region), calls::recover_kinesis(&request)).await?;
        if !self.resumes {
            return Ok("paused");
        }
        loop {
            let existing =
                self.target.tables_in(region).await?.remove(table).and_then(|it| it.kinesis);
            let existing =
                existing.with_context(|| format!("table {table} was deleted meanwhile"))?;
            match existing.state {
                KinesisState::Active => return Ok("running"),
                KinesisState::Enabling => tokio::time::sleep(POLL_INTERVAL).await,
                state => bail!(existing.error.unwrap_or_else(|| format!("it is {state}"))),
            }
        }
    }

    pub async fn objective(&self, lost: &Objective, report: &mut Report) {
        let state = if self.objectives.iter().any(|it| it.name == lost.name) {
            Ok("set")
        } else if self.is_dry_run {
            Ok("planned")
        } else {
            send(&self.target.all, calls::set_objective(lost)).await.map(|_| "set")
        };
        let activity = Activity { kind: "objective", name: &lost.name, table: None, region: None };
        activity.record(report, state);
    }

    pub async fn plan(&self, lost: &BackupPlan, report: &mut Report) {
        let region = lost.region.as_deref().and_then(|it| self.map.get(it));
        let activity = Activity { kind: "plan", name: &lost.name, table: None, region };
        activity.record(report, self.plan_state(lost).await);
    }

    async fn plan_state(&self, lost: &BackupPlan) -> State {
        let (plan, state) = match self.plans.iter().find(|it| it.name == lost.name) {
            Some(existing) if !existing.paused => return Ok("running"),
            Some(_) if !self.resumes || lost.paused => return Ok("paused"),
            Some(existing) => (BackupPlan { paused: false, ..existing.clone() }, "running"),
            None => {
                ensure!(!self.resumes, NOT_RECOVERED);
                let mapped = |it| {
                    self.map
                        .get(it)
                        .map(str::to_owned)
                        .with_context(|| missing_regions_message(&[it]))
                };
                let region = lost.region.as_deref().map(mapped).transpose()?;
                // The adopted backups belonged to the lost cluster.
                (BackupPlan { paused: true, region, adopt: Vec::new(), ..lost.clone() }, "paused")
            }
        };
        if self.is_dry_run {
            return Ok("planned");
        }
        let request = ApplyPlanRequest { plan, confirm: false };
        send(&self.target.all, calls::apply_backup_plan(&request)).await.map(|_| state)
    }
}

/// Identifies an activity in the report.
struct Activity<'a> {
    kind: &'a str,
    name: &'a str,
    table: Option<&'a str>,
    region: Option<&'a str>,
}

impl Activity<'_> {
    fn record(self, report: &mut Report, state: State) {
        let Activity { kind, name, table, region } = self;
        match state {
        Ok(state) => report.activities.push(
            json!({"kind": kind, "name": name, "table": table, "region": region, "state": state}),
        ),
        Err(error) => report.fail(format!("{kind} {name}"), format!("{error:#}")),
    }
    }
}
