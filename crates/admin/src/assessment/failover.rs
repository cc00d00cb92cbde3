//! Whether a table whose copies are in order would still serve its clients after the loss of a region that serves it.

use super::risks::Risk;
use super::service::without_unreported_listings;
use crate::cluster_model::access;
use crate::cluster_model::evidence::Table;
use crate::cluster_model::loss::Loss;
use crate::types::{RouterStatus, TableCondition};

/// The most urgent risk of these losses, for the clients of any router.
pub(super) fn risk<'e>(losses: &[&Loss<'e>], table: &Table<'e>) -> Option<Risk> {
    let mut risks = Vec::new();
    for loss in losses {
        let routers = &loss.before.cluster.evidence.routers;
        for (_, router) in routers {
            risks.extend(risk_through(loss, router, table));
        }
        if routers.is_empty() {
            risks.extend(risk_through(loss, &loss.before.assumed_router(loss.region), table));
        }
    }
    risks.into_iter().min_by_key(|risk| risk.condition.urgency_rank())
}

fn risk_through<'e>(loss: &Loss<'e>, router: &RouterStatus, table: &Table<'e>) -> Option<Risk> {
    let region = loss.region;
    let risk = |condition: TableCondition, what: &str| {
        Some(Risk {
            condition,
            description: format!("if {region} were lost, {what}"),
            next_step: format!("meridian readiness {region}"),
        })
    };
    if let Some(reason) = loss.prediction(router, table).reason {
        return risk(
            TableCondition::AtRisk,
            &format!("it would not fail over by itself: {reason}"),
        );
    }
    if let Some(concern) = access::concern(loss, router, table) {
        let condition =
            if concern.is_unchecked { TableCondition::Unknown } else { TableCondition::AtRisk };
        return risk(condition, &concern.description);
    }
    let worst_case = without_unreported_listings(router)?;
    if loss.prediction(&worst_case, table).outlook.is_served() {
        return None;
    }
    risk(
        TableCondition::Unknown,
        "a router might not find it; use the cluster secret to check that",
    )
}
