//! The routes of the lease of a drill and of the history of runs.

use super::{Query, Unroutable};
use meridian_admin::Body;
use meridian_admin::backend::{AdminCall, DrillCall};
use meridian_admin::types::RunsQuery;
use serde_json::Value;

pub(super) fn reading(path: &[&str], query: &Query<'_>) -> Result<AdminCall, Unroutable> {
    Ok(AdminCall::Drill(Box::new(match *path {
        ["admin", "drill"] => DrillCall::Lease,
        ["admin", "runs"] => DrillCall::Runs(RunsQuery {
            from_ms: query.number("from_ms")?,
            until_ms: query.number("until_ms")?,
            omit_tables: Some(query.flag("omit_tables")?),
        }),
        ["admin", "runs", "measurements"] => DrillCall::Measurements,
        _ => return Err(Unroutable::NotFound),
    })))
}

pub(super) fn doing(path: &[&str], body: &Value) -> Result<AdminCall, Unroutable> {
    Ok(AdminCall::Drill(Box::new(match *path {
        ["admin", "drill", "acquire"] => DrillCall::Acquire(Body::from_json(body)?),
        ["admin", "drill", "renew"] => DrillCall::Renew(Body::from_json(body)?),
        ["admin", "drill", "release"] => DrillCall::Release(Body::from_json(body)?),
        ["admin", "runs", "record"] => DrillCall::Record(Body::from_json(body)?),
        _ => return Err(Unroutable::NotFound),
    })))
}

/// Applies the parameter `drill`. Other calls stay unwrapped, because the listener checks some of them by their kind.
pub(super) fn fenced(call: AdminCall, query: &Query<'_>) -> AdminCall {
    let can_be_fenced = matches!(
        call,
        AdminCall::RegionEvacuate { .. }
            | AdminCall::RegionFail { .. }
            | AdminCall::RegionRestore { .. }
            | AdminCall::TableMove(_)
            | AdminCall::TableShareReads(_)
    );
    match query.text("drill").filter(|_| can_be_fenced) {
        Some(drill) => {
            AdminCall::Drill(Box::new(DrillCall::Fenced { drill, call: Box::new(call) }))
        }
        None => call,
    }
}

#[cfg(test)]
mod tests {
    use crate::admin::route::{Action, action};
    use meridian_admin::backend::{AdminCall, DrillCall};
    use meridian_admin::calls::{self, RawCall};
    use meridian_admin::notice::Notices;
    use meridian_admin::types::FailbackRequest;
    use meridian_control::identities::AdminPermission;

    fn routed(RawCall { method, path, body }: RawCall) -> Action {
        action(&method, &path.parse().unwrap(), &body.unwrap_or_default()).unwrap()
    }

    #[test]
    fn only_changes_to_regions_and_routes_are_fenced() {
        let failback = calls::fail_back_region("a", &FailbackRequest::default());
        let call = Box::new(AdminCall::RegionRestore { region: "a".to_owned(), force: false });
        let fenced = AdminCall::Drill(Box::new(DrillCall::Fenced { drill: "d".to_owned(), call }));
        assert_eq!(fenced.needs(), AdminPermission::Operate);
        assert_eq!(routed(failback.for_drill("d").request), Action::Call(fenced));
        let notices = calls::post_notices(&Notices::default()).for_drill("d");
        assert!(matches!(routed(notices.request), Action::Call(AdminCall::Notices(_))));
    }
}
