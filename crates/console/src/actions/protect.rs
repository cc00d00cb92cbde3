//! Plans `meridian protect` for one table.
//!
//! Tested by `tests/console/test_console_journey.py`.

use super::plan::{Plan, Work};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use meridian_admin::protection::{self, RegionChoice, Request, Survey};
use meridian_admin::readiness::TIMEOUT;
use meridian_admin::types::ProtectionsQuery;
use meridian_drill::cli::durations::parse_duration;
use std::time::Duration;

/// The fields of the form that are passed on as the options of the same names.
const OPTIONS: [&str; 3] = ["rto", "rpo", "recovery-days"];

pub async fn plan(visit: &PageRequest<'_>) -> Result<Plan, Refusal> {
    visit.require_operate().await?;
    let table = visit.parameters.text("table");
    if table.starts_with('-') || table.contains(['*', ',']) {
        return Err("The console cannot pass this table name. Run \"meridian protect\"."
            .to_owned()
            .into());
    }
    let request = request(visit, table)?;
    let nodes = visit.snapshot.responding_clients(visit.credentials(), TIMEOUT);
    let query = ProtectionsQuery::default();
    let survey = Survey::gather(&nodes, &query).await;
    let planned = survey.and_then(|survey| protection::Plan::new(&survey, &request));
    let planned = planned.map_err(|error| format!("Cannot protect {table}: {error:#}."))?;

    let mut words = vec!["protect".to_owned(), table.to_owned()];
    if let RegionChoice::Named(regions) = &request.regions {
        words.extend(["--regions".to_owned(), regions.join(",")]);
    }
    for name in OPTIONS {
        if let Some(value) = field(visit, name) {
            words.extend([format!("--{name}"), value.to_owned()]);
        }
    }
    words.push("--yes".to_owned());
    let table_page =
        link("/table", &[("region", visit.parameters.text("region")), ("table", table)]);
    let explanation = "The table stays in service, and no protection is reduced.";
    let mut plan =
        Plan::new(format!("Protect {table}"), explanation, Work::Protect { words, table_page });
    plan.steps = planned.steps.iter().map(|step| format!("{step}.")).collect();
    plan.warnings = [planned.omissions, planned.notes].concat();
    if plan.steps.is_empty() {
        let state = Vec::from_iter(planned.tables.iter().map(ToString::to_string)).join(" ");
        plan.obstacles.push(format!("There is nothing to add. {state}"));
    }
    Ok(plan)
}

fn field<'v>(visit: &'v PageRequest, name: &str) -> Option<&'v str> {
    Some(visit.parameters.text(name).trim()).filter(|value| !value.is_empty())
}

fn request(visit: &PageRequest, table: &str) -> Result<Request, String> {
    let limit = |name: &str| -> Result<Option<Duration>, String> {
        let parsed = field(visit, name).map(parse_duration).transpose();
        parsed.map_err(|reason| format!("The {} is not valid: {reason}.", name.to_uppercase()))
    };
    let days = field(visit, "recovery-days").map(str::parse::<u32>).transpose();
    let replicas = visit.parameters.iter().filter(|field| field.0 == "replica");
    let replicas = Vec::from_iter(replicas.map(|field| field.1.to_owned()));
    Ok(Request {
        tables: vec![table.to_owned()],
        regions: if replicas.is_empty() {
            RegionChoice::Current
        } else {
            RegionChoice::Named(replicas)
        },
        rto: limit("rto")?,
        rpo: limit("rpo")?,
        recovery_days: days
            .map_err(|_| "The days of recovery must be a whole number.".to_owned())?,
    })
}
