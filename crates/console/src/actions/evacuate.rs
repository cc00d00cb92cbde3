//! Plans `meridian evacuate`, with the checks that the command makes.
//!
//! Tested by `tests/console/test_console_journey.py`.

use super::plan::{Plan, Work};
use crate::monitor::poll;
use crate::visit::{PageRequest, Refusal};
use meridian_admin::health::summary::table_names;
use meridian_admin::readiness::{EvacuationPlan, plan_evacuation};
use meridian_admin::types::EvacuateRequest;
use meridian_client::readable::sentence;

pub async fn plan(visit: &PageRequest<'_>) -> Result<Plan, Refusal> {
    let region = visit.region("region")?;
    let mut words = vec!["evacuate", region];
    let mut request = EvacuateRequest::default();
    if visit.parameters.get("to").is_some() {
        let target = visit.region("to")?;
        words.extend(["--to", target]);
        request.target = Some(target.to_owned());
    }
    if visit.parameters.get("keep-regional").is_some() {
        words.push("--keep-regional");
        request.keep_regional = true;
    }
    words.push("--yes");
    let explanation = "Routers send the region's traffic to another region once that has every write, so no write \
                       is lost. Clients that connect directly to the region's nodes are still served, except for \
                       their transactions.";
    let work = Work::Command(words.into_iter().map(str::to_owned).collect());
    let mut plan = Plan::new(format!("Evacuate {region}"), explanation, work).confirmed_by(region);
    match check(visit, region, &request).await {
        Ok(checked) => describe(&checked, &mut plan),
        Err(reason) => {
            plan.warnings.push(format!("The evacuation could not be checked in advance: {reason}"))
        }
    }
    Ok(plan)
}

async fn check(
    visit: &PageRequest<'_>,
    region: &str,
    request: &EvacuateRequest,
) -> Result<EvacuationPlan, String> {
    visit.require_read().map_err(|refusal| refusal.message)?;
    let evidence = poll::evidence(visit.credentials(), &visit.snapshot).await;
    let evidence = evidence.map_err(|failure| format!("{}.", failure.message))?;
    plan_evacuation(&evidence, region, request).map_err(|error| format!("{error:#}."))
}

fn describe(checked: &EvacuationPlan, plan: &mut Plan) {
    for obstacle in &checked.obstacles {
        let advice = match &obstacle.next.command {
            Some(command) => format!("{}: `{command}`", obstacle.next.advice),
            None => obstacle.next.advice.clone(),
        };
        plan.obstacles.push(format!(
            "The evacuation would be refused: {}. {}",
            obstacle.what,
            sentence(&advice)
        ));
    }
    let Some(target) = checked.target.as_ref().filter(|_| checked.obstacles.is_empty()) else {
        return;
    };
    let region = &checked.region;
    plan.steps.push(format!("The traffic of {region} moves to {target}."));
    if !checked.tables.is_empty() {
        plan.steps.push(format!(
            "{target} takes over {}. Requests pause briefly.",
            table_names(&checked.tables)
        ));
    }
    if !checked.write_regions.is_empty() {
        plan.steps.push(format!(
            "{target} becomes the write region of {}.",
            table_names(&checked.write_regions)
        ));
    }
    if !checked.kept_tables.is_empty() {
        plan.steps.push(format!(
            "{region} keeps serving {}, so its nodes must keep running.",
            table_names(&checked.kept_tables)
        ));
    }
}
