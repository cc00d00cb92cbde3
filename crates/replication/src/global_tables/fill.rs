//! Adds replicas of this region's tables in another region.

use crate::context::Replication;
use crate::regions::record;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{Fill, ReplicaState, TableFill};
use meridian_api::backend::ReplicaChange;
use meridian_base::boxed;
use meridian_runtime as rt;
use std::time::Duration;

impl Replication {
    /// Returns the status of each replica. After `budget` has elapsed, no further replica is added.
    #[boxed]
    pub async fn fill(
        &self,
        region: &str,
        tables: Option<Vec<String>>,
        budget: Option<Duration>,
    ) -> Result<Fill, AdminError> {
        // A stale state still shows the replicas that a region had before its rebuild, and a stale catalog lacks tables.
        let is_current =
            self.confirm_global().await && self.node.confirmed_region_state().await.is_some();
        let stale = (!is_current).then(|| format!("node {} cannot reach a quorum", self.node.id()));
        if is_current {
            record(&self.node.control.global_state(), region)?;
        }
        if region == self.node.options.region {
            return Err(AdminError::Invalid(format!(
                "{region} is backfilled by other regions; send the request to a node of another region"
            )));
        }
        let catalog = self.node.catalog();
        let own = catalog.tables_after(None).map(|table| table.name.clone());
        let is_wanted = |name: &String| tables.as_ref().is_none_or(|tables| tables.contains(name));
        let mut statuses = Vec::new();
        let mut began = None;
        for name in own.filter(is_wanted) {
            if let Some(problem) = &stale {
                statuses.push(TableFill { name, replica: None, problem: Some(problem.clone()) });
                continue;
            }
            let replica = || {
                let global = self.node.control.global_state();
                global.tables().get(&name)?.status_in(region)
            };
            let mut problem = None;
            if replica().is_none()
                && began.zip(budget).is_none_or(|(began, budget)| rt::now() < began + budget)
            {
                let create = vec![ReplicaChange::Create(region.to_owned())];
                let created = self.change_replicas(&name, create).await;
                // Tables that always fail must not starve the others.
                began = began.or(created.is_ok().then(rt::now));
                problem = created.err().map(|error| error.to_string());
            }
            let state = replica().map(ReplicaState::from);
            statuses.push(TableFill { name, replica: state, problem });
        }
        Ok(Fill { region: region.to_owned(), tables: statuses, problem: stale })
    }
}
