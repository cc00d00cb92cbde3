//! Recreates what acts outside the cluster, paused, and resumes it: triggers, Kinesis destinations and backup plans.
//! It also restores the recovery objectives, which have no effect outside.
//!
//! # Invariants
//!
//! - Nothing that this module creates is running, and it replaces nothing that exists.
//! - A trigger or plan that was paused in the lost cluster is not resumed.
//!
//! Tested by `tests/operations/backup/test_vault_recovery.py`.

use super::placement::{RegionMap, lacks};
use super::report::Report;
use super::tables::Recovery;
use super::target::{Catalog, POLL_INTERVAL, Target, insist, send};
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
        (target, map): (&'a Target, &'a RegionMap),
        resumes: bool,
        is_dry_run: bool,
    ) -> anyhow::Result<Self> {
        Ok(Activities {
            target,
            map,
            resumes,
            is_dry_run,
            triggers: send(&target.all, &calls::triggers()).await?.triggers,
            plans: send(&target.all, &calls::backup_plans()).await?.plans,
            objectives: send(&target.all, &calls::objectives()).await?.objectives,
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
        record(report, ("trigger", &lost.name), (Some(&lost.table), region), state);
    }

    async fn trigger_state(&self, lost: &TriggerDescription) -> State {
        let paused = |it, options| TriggerOptions { paused: Some(it), ..options };
        if let Some(own) = self.triggers.iter().find(|it| it.name == lost.name) {
            ensure!(own.table == lost.table, "a trigger of table {} has its name", own.table);
            if own.options.paused != Some(true) {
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
            return send(&self.target.all, &calls::update_trigger(&request))
                .await
                .map(|_| "running");
        }
        ensure!(!self.resumes, NOT_RECOVERED);
        let nodes = match lost.region.as_deref() {
            Some(region) => {
                self.target.region(self.map.get(region).with_context(|| lacks(&[region]))?)
            }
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
        send(nodes, &calls::create_trigger(&request)).await.map(|_| "paused")
    }

    pub async fn destinations(
        &self,
        recovery: &Recovery<'_>,
        has_table: bool,
        report: &mut Report,
    ) {
        let (table, placement) = (recovery.table, &recovery.placement);
        for (lost, listed) in table.listings.iter().filter(|(it, _)| table.regions.contains(it)) {
            let Some(stream) = &listed.kinesis else { continue };
            let serves =
                |it: &&str| *it == placement.home || placement.replicas.iter().any(|one| one == it);
            let region = self.map.get(lost).filter(serves);
            let state = match region.filter(|_| has_table) {
                Some(region) => self.destination_state(table.name, region, stream).await,
                None => {
                    Err(anyhow!("its table {} was not restored in the place of {lost}", table.name))
                }
            };
            let subject = ("Kinesis destination", stream.stream_arn.as_str());
            record(report, subject, (Some(table.name), region), state);
        }
    }

    async fn destination_state(&self, table: &str, region: &str, stream: &KinesisStream) -> State {
        let own = self.catalog[region].get(table).and_then(|it| it.kinesis.as_ref());
        if let Some(own) = own {
            let arn = &own.stream_arn;
            ensure!(
                *arn == stream.stream_arn,
                "table {table} has the destination {arn} in {region}"
            );
            match own.state {
                KinesisState::Active => return Ok("running"),
                KinesisState::Enabling if !self.resumes => return Ok("running"),
                _ if !self.resumes => return Ok("paused"),
                _ => {}
            }
        }
        ensure!(own.is_some() || !self.resumes, NOT_RECOVERED);
        if self.is_dry_run {
            return Ok("planned");
        }
        let request = RecoverKinesisRequest {
            table: table.to_owned(),
            stream: stream.clone(),
            enable: self.resumes,
        };
        insist(self.target.region(region), &calls::recover_kinesis(&request)).await?;
        if !self.resumes {
            return Ok("paused");
        }
        loop {
            let own = self.target.tables_in(region).await?.remove(table).and_then(|it| it.kinesis);
            let own = own.with_context(|| format!("table {table} was deleted meanwhile"))?;
            match own.state {
                KinesisState::Active => return Ok("running"),
                KinesisState::Enabling => tokio::time::sleep(POLL_INTERVAL).await,
                state => bail!(own.error.unwrap_or_else(|| format!("it is {state}"))),
            }
        }
    }

    pub async fn objective(&self, lost: &Objective, report: &mut Report) {
        let state = if self.objectives.iter().any(|it| it.name == lost.name) {
            Ok("set")
        } else if self.is_dry_run {
            Ok("planned")
        } else {
            send(&self.target.all, &calls::set_objective(lost)).await.map(|_| "set")
        };
        record(report, ("objective", &lost.name), (None, None), state);
    }

    pub async fn plan(&self, lost: &BackupPlan, report: &mut Report) {
        let region = lost.region.as_deref().and_then(|it| self.map.get(it));
        record(report, ("plan", &lost.name), (None, region), self.plan_state(lost).await);
    }

    async fn plan_state(&self, lost: &BackupPlan) -> State {
        let (plan, state) = match self.plans.iter().find(|it| it.name == lost.name) {
            Some(own) if !own.paused => return Ok("running"),
            Some(_) if !self.resumes || lost.paused => return Ok("paused"),
            Some(own) => (BackupPlan { paused: false, ..own.clone() }, "running"),
            None => {
                ensure!(!self.resumes, NOT_RECOVERED);
                let mapped = |it| self.map.get(it).map(str::to_owned).with_context(|| lacks(&[it]));
                let region = lost.region.as_deref().map(mapped).transpose()?;
                // The backups that it had adopted were the lost cluster's.
                (BackupPlan { paused: true, region, adopt: Vec::new(), ..lost.clone() }, "paused")
            }
        };
        if self.is_dry_run {
            return Ok("planned");
        }
        let request = ApplyPlanRequest { plan, confirm: false };
        send(&self.target.all, &calls::apply_backup_plan(&request)).await.map(|_| state)
    }
}

fn record(
    report: &mut Report,
    (kind, name): (&str, &str),
    (table, region): (Option<&str>, Option<&str>),
    state: State,
) {
    match state {
        Ok(state) => report.activities.push(
            json!({"kind": kind, "name": name, "table": table, "region": region, "state": state}),
        ),
        Err(error) => report.fail(format!("{kind} {name}"), format!("{error:#}")),
    }
}
