//! Decides what a request adds to the present state of a cluster.
//!
//! Tested by `tests.rs`.

use super::conversion::Conversion;
use super::request::{RECOVERY_DAYS_MAX, RegionChoice, Request};
use super::steps::{Step, TableSummary, describe_limits, duration};
use super::survey::{RegionalCopy, Survey};
use crate::tool_tables::is_application_table;
use crate::types::{
    AddReplicaRequest, KeepRecoveryRequest, Objective, ReplicaState, TableObjective,
};
use anyhow::{bail, ensure};
use meridian_client::readable::list;
use meridian_control::table_selector::{ENTRIES_MAX, SELECTOR_BYTES_MAX, matches};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Plan {
    /// Empty if everything that can be done is done.
    pub steps: Vec<Step>,
    /// Sentences about the protections that stay although the request asks for less, and about those that differ.
    pub notes: Vec<String>,
    /// Sentences about what was requested and cannot be done, each with its reason and remedy.
    pub omissions: Vec<String>,
    /// The selected tables before the steps.
    pub tables: Vec<TableSummary>,
}

impl Plan {
    /// Fails if the request is invalid, or names an unknown table or region.
    pub fn new(survey: &Survey, request: &Request) -> anyhow::Result<Plan> {
        request.check()?;
        let wanted = wanted_regions(survey, &request.regions)?;
        let tables = select_tables(survey, &request.tables)?;
        let mut plan = Plan::default();
        let mut conversion = None;
        if request.limits().rpo_ms_max == Some(0) {
            conversion = Conversion::plan(survey, &tables, &request.regions, &wanted)?;
        }
        if let Some(conversion) = &conversion {
            plan.notes = conversion.notes(survey);
            let source = conversion.home.clone();
            plan.steps.push(Step::MakeStrong { source, request: conversion.request.clone() });
        }
        let mut planner = Planner {
            survey,
            request,
            wanted,
            conversion: conversion.as_ref(),
            without_archive: BTreeSet::new(),
            plan,
        };
        for (name, copies) in tables {
            planner.plan_table(name, &copies)?;
        }
        planner.plan_objective();
        if !planner.without_archive.is_empty() {
            planner.omit(format!(
                "Point-in-time recovery stays off in {}, because the nodes there have no archive. Set `archive_url` or \
                 `archive_dir` in their configuration, restart them, and repeat this.",
                list(&Vec::from_iter(&planner.without_archive))
            ));
        }
        Ok(planner.plan)
    }
}

fn wanted_regions<'s>(survey: &'s Survey, choice: &RegionChoice) -> anyhow::Result<Vec<&'s str>> {
    let data_regions = survey.regions.iter().filter(|it| !it.is_witness);
    let mut names = Vec::from_iter(data_regions.map(|it| it.name.as_str()));
    match choice {
        RegionChoice::Current => names.clear(),
        RegionChoice::All => {}
        RegionChoice::Named(named) => {
            if let Some(wrong) = named.iter().find(|it| !names.contains(&it.as_str())) {
                let known = list(&names);
                if survey.regions.iter().any(|it| it.name == *wrong) {
                    bail!(
                        "{wrong} is a witness, which holds no tables; the data regions are {known}"
                    );
                }
                bail!("there is no region {wrong}; the data regions are {known}");
            }
            names.retain(|name| named.iter().any(|it| it == name));
        }
    }
    Ok(names)
}

fn select_tables<'s>(
    survey: &'s Survey,
    patterns: &[String],
) -> anyhow::Result<BTreeMap<&'s str, Vec<RegionalCopy<'s>>>> {
    let selects = |pattern: &str, name: &str| {
        pattern == name || matches(pattern, name) && is_application_table(name)
    };
    let mut tables = survey.tables();
    for pattern in patterns {
        if !tables.keys().any(|name| selects(pattern, name)) {
            return Err(survey.table_not_found(pattern));
        }
    }
    tables.retain(|name, _| patterns.iter().any(|pattern| selects(pattern, name)));
    Ok(tables)
}

struct Planner<'a> {
    survey: &'a Survey,
    request: &'a Request,
    wanted: Vec<&'a str>,
    conversion: Option<&'a Conversion>,
    without_archive: BTreeSet<String>,
    plan: Plan,
}

impl Planner<'_> {
    fn omit(&mut self, sentence: String) {
        if !self.plan.omissions.contains(&sentence) {
            self.plan.omissions.push(sentence);
        }
    }

    /// `days`, or `None` for a region that has no archive.
    fn recovery_in(&mut self, region: &str, days: u32) -> Option<u32> {
        if self.survey.protections.get(region).is_some_and(|it| it.has_archive) {
            return Some(days);
        }
        self.without_archive.insert(region.to_owned());
        None
    }

    fn plan_table(&mut self, name: &str, copies: &[RegionalCopy<'_>]) -> anyhow::Result<()> {
        let regions = list(&Vec::from_iter(copies.iter().map(|copy| copy.region)));
        ensure!(
            BTreeSet::from_iter(copies.iter().map(|copy| copy.table.id)).len() == 1,
            "{regions} have different tables with the name {name}, which cannot become replicas of each other; delete \
             or rename all but one"
        );
        let complete = Vec::from_iter(copies.iter().copied().filter(|it| it.table.is_complete));
        // The oldest copy among those with a policy, so that no new replica is more open than that.
        let source = complete
            .iter()
            .min_by_key(|it| (it.table.lacks_policy, !it.table.has_policy, it.table.created_ms));
        let Some(source) = source.copied() else {
            bail!(
                "table {name} is still being created in {regions}; repeat this when it is ACTIVE"
            );
        };
        let longest = complete.iter().filter_map(|it| it.table.recovery_days).max();
        let days = self.request.recovery_days.or(longest).unwrap_or(RECOVERY_DAYS_MAX);
        self.plan_recovery(&complete, days);
        match self.conversion.filter(|it| it.request.tables.iter().any(|table| table == name)) {
            Some(conversion) => self.plan_strong_replicas(conversion, source, &complete, days),
            None => self.plan_replicas(source, &complete, days),
        }
        self.note_differences(source, copies);
        let recovery = complete.iter().filter_map(|it| Some((it.region, it.table.recovery_days?)));
        self.plan.tables.push(TableSummary {
            table: name.to_owned(),
            regions: complete.iter().map(|it| it.region.to_owned()).collect(),
            has_zero_rpo: copies
                .iter()
                .all(|it| it.table.is_strong && !it.table.is_changing_regions),
            recovery_days: recovery.map(|(region, days)| (region.to_owned(), days)).collect(),
            objective: self.survey.objectives.tables.get(name).copied().unwrap_or_default(),
        });
        Ok(())
    }

    fn plan_recovery(&mut self, complete: &[RegionalCopy<'_>], days: u32) {
        for &RegionalCopy { region, table } in complete {
            match table.recovery_days {
                Some(kept) if kept > days => self.plan.notes.push(format!(
                    "{} keeps its {kept} days of recovery in {region}; protecting shortens nothing.",
                    table.name
                )),
                Some(kept) if kept == days || self.request.recovery_days.is_none() => {}
                _ => {
                    if let Some(days) = self.recovery_in(region, days) {
                        let request =
                            KeepRecoveryRequest { table: table.name.clone(), table_id: table.id, days };
                        self.plan.steps.push(Step::KeepRecovery { region: region.to_owned(), request });
                    }
                }
            }
        }
    }

    /// The conversion adds the replicas, so only their recovery remains.
    fn plan_strong_replicas(
        &mut self,
        conversion: &Conversion,
        source: RegionalCopy<'_>,
        complete: &[RegionalCopy<'_>],
        days: u32,
    ) {
        for region in conversion.data_regions() {
            if complete.iter().any(|copy| copy.region == region) {
                continue;
            }
            let request = AddReplicaRequest {
                table: source.table.name.clone(),
                table_id: source.table.id,
                region: region.to_owned(),
                deletion_protection: source.table.deletion_protection,
                recovery_days: self.recovery_in(region, days),
            };
            self.plan.steps.push(Step::FinishReplica { source: source.region.to_owned(), request });
        }
    }

    fn plan_replicas(
        &mut self,
        source: RegionalCopy<'_>,
        complete: &[RegionalCopy<'_>],
        days: u32,
    ) {
        let survey = self.survey;
        let table = source.table;
        let name = &table.name;
        let silent = survey.silent_regions();
        let has_silent_copy = table.replicas.iter().any(|it| silent.contains(&it.region.as_str()));
        for region in survey.regions.iter().filter(|it| !it.is_witness).map(|it| it.name.as_str()) {
            let status = table.replicas.iter().find(|it| it.region == region).map(|it| &it.status);
            let is_wanted = self.wanted.contains(&region);
            if complete.iter().any(|copy| copy.region == region) {
                if !is_wanted && self.request.regions != RegionChoice::Current {
                    let note =
                        format!("{name} keeps its copy in {region}; protecting removes none.");
                    self.plan.notes.push(note);
                }
                continue;
            }
            let is_added = matches!(status, Some(ReplicaState::Creating | ReplicaState::Active));
            if !is_wanted && !is_added {
                continue;
            }
            if silent.contains(&region) {
                self.omit(format!(
                    "Nothing is changed in {region}, because it does not respond. See `meridian status`, and repeat \
                     this when it is back."
                ));
                continue;
            }
            if table.is_strong {
                let reason = "the regions of a strong table are fixed";
                if is_wanted && self.request.regions == RegionChoice::All {
                    self.plan.notes.push(format!("{name} gets no replica in {region}: {reason}."));
                } else if is_wanted {
                    self.omit(format!("{name} gets no replica in {region}, because {reason}."));
                }
                continue;
            }
            let obstacle = match status {
                _ if is_added => None,
                Some(ReplicaState::Deleting) => {
                    Some("its former one is still being deleted. Repeat this afterwards")
                }
                Some(_) => Some("an earlier attempt failed. Delete that replica, and repeat this"),
                None if !survey.is_active(region) => {
                    Some("the region is out of service. Fail it back, and repeat this")
                }
                None if has_silent_copy || table.lacks_policy => Some(
                    "the policy of one of its copies is unknown. See `meridian status`, and repeat this afterwards",
                ),
                None => None,
            };
            if let Some(obstacle) = obstacle {
                self.omit(format!("{name} gets no replica in {region}, because {obstacle}."));
                continue;
            }
            let request = AddReplicaRequest {
                table: name.clone(),
                table_id: table.id,
                region: region.to_owned(),
                deletion_protection: complete.iter().any(|it| it.table.deletion_protection),
                recovery_days: self.recovery_in(region, days),
            };
            let source = source.region.to_owned();
            self.plan.steps.push(if is_added {
                Step::FinishReplica { source, request }
            } else {
                Step::AddReplica { source, has_policy: table.has_policy, request }
            });
        }
    }

    /// The settings of an existing copy stay as they are, because a new policy could lock its clients out.
    fn note_differences(&mut self, source: RegionalCopy<'_>, copies: &[RegionalCopy<'_>]) {
        let name = &source.table.name;
        let protected = copies.iter().find(|it| it.table.deletion_protection);
        for &RegionalCopy { region, table } in copies {
            if source.table.has_policy && !table.has_policy {
                self.plan.notes.push(format!(
                    "{name} has a resource policy in {}, but none in {region}; put one there with PutResourcePolicy.",
                    source.region
                ));
            }
            if let Some(protected) = protected.filter(|_| !table.deletion_protection) {
                self.plan.notes.push(format!(
                    "{name} has deletion protection in {}, but not in {region}; enable it there with UpdateTable.",
                    protected.region
                ));
            }
        }
    }

    /// Tables with the same limits share an objective, because a cluster has room for only a few.
    fn plan_objective(&mut self) {
        let limits = self.request.limits();
        let mut unmet = Vec::new();
        for TableSummary { table, objective, .. } in &self.plan.tables {
            if objective.strictest(limits) != *objective {
                unmet.push(table.clone());
            }
            let stricter =
                |own: Option<u64>, requested: Option<u64>| own.filter(|_| own < requested);
            let kept = TableObjective {
                rto_ms_max: stricter(objective.rto_ms_max, limits.rto_ms_max),
                rpo_ms_max: stricter(objective.rpo_ms_max, limits.rpo_ms_max),
            };
            if kept != TableObjective::default() {
                self.plan.notes.push(format!(
                    "{table} keeps its stricter objective of {}; only `meridian admin objective` loosens one.",
                    describe_limits(kept)
                ));
            }
        }
        let mut unmet = unmet.into_iter().peekable();
        let mut number = 0;
        while unmet.peek().is_some() {
            number += 1;
            let mut addition = Objective {
                name: objective_name(limits, number),
                rto_ms_max: limits.rto_ms_max,
                rpo_ms_max: limits.rpo_ms_max,
                ..Objective::default()
            };
            let known =
                self.survey.objectives.objectives.iter().find(|it| it.name == addition.name);
            if known.is_some_and(|it| Objective { tables: Vec::new(), ..it.clone() } != addition) {
                continue;
            }
            let listed = known.map(|it| it.tables.as_slice()).unwrap_or_default();
            let mut bytes: usize = listed.iter().map(String::len).sum();
            while listed.len() + addition.tables.len() < ENTRIES_MAX
                && let Some(table) = unmet.next_if(|it| bytes + it.len() <= SELECTOR_BYTES_MAX)
            {
                bytes += table.len();
                addition.tables.push(table);
            }
            if !addition.tables.is_empty() {
                self.plan.steps.push(Step::ExtendObjective(addition));
            }
        }
    }
}

/// `rto-10s-rpo-2s`, and from the second on `rto-10s-rpo-2s-2`.
fn objective_name(limits: TableObjective, number: u32) -> String {
    let mut parts = Vec::new();
    parts.extend(limits.rto_ms_max.map(|ms| format!("rto-{}", duration(ms))));
    parts.extend(limits.rpo_ms_max.map(|ms| format!("rpo-{}", duration(ms))));
    if number > 1 {
        parts.push(number.to_string());
    }
    parts.join("-")
}
