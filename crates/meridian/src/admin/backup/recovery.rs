//! `admin archive recover` and `admin archive rebuild`, which both run the procedure of `meridian_migrate::recovery`.

use super::args::{RebuildArgs, RecoverArgs};
use super::{restore, restore_jobs};
use crate::admin::ask::Cluster;
use crate::admin::show;
use crate::output;
use async_trait::async_trait;
use meridian_admin::calls::Call;
use meridian_admin::types::{Regions, RegionsQuery, RestoreJob, RestorePurpose};
use meridian_drill::GlobalOptions;
use meridian_drill::errln;
use meridian_migrate::recovery::{
    ClusterScope, Connection, Nodes, Outcome, RegionScope, Request, Scope,
};
use serde_json::Value;
use std::rc::Rc;

pub(super) fn recover_request(args: &RecoverArgs) -> Request {
    Request {
        vault: Some(args.vault.clone()),
        from_cluster: args.from_cluster.clone(),
        tables: args.table.clone(),
        excluded: args.exclude.clone(),
        is_dry_run: args.dry_run,
        scope: Scope::Cluster(ClusterScope {
            renamed_regions: args.map_region.iter().cloned().collect(),
            choices: args.choose.iter().cloned().collect(),
            resumes: args.resume,
        }),
    }
}

pub(super) fn rebuild_request(args: &RebuildArgs) -> Request {
    Request {
        vault: args.vault.clone(),
        from_cluster: Some(args.from_cluster.clone()),
        tables: args.table.clone(),
        excluded: args.exclude.clone(),
        is_dry_run: args.dry_run,
        scope: Scope::Region(RegionScope {
            from_region: args.from_region.clone(),
            at_ms: args.at,
            separately: args.separately.clone(),
        }),
    }
}

/// Returns the result of a complete recovery. That of an incomplete one is printed before the error is returned.
pub(super) async fn run(
    cluster: &Cluster,
    request: &Request,
    globals: &GlobalOptions,
) -> anyhow::Result<Value> {
    let nodes: Nodes = Rc::new(CommandLine(cluster.clone()));
    let Outcome { document, error } = meridian_migrate::recovery::recover(&nodes, request).await?;
    let Some(error) = error else { return Ok(document) };
    output::print_result(globals.output, &document, show::text);
    Err(error)
}

/// The nodes that the command line names, with progress on the terminal.
struct CommandLine(Cluster);

#[async_trait(?Send)]
impl Connection for CommandLine {
    fn of_region(&self, region: &str) -> anyhow::Result<Nodes> {
        Ok(Rc::new(CommandLine(self.0.of_any_region(region)?)))
    }

    async fn call(&self, call: &Call<Value>) -> anyhow::Result<Value> {
        self.0.read_slow(call).await
    }

    async fn regions(&self) -> anyhow::Result<Regions> {
        self.0.regions(&RegionsQuery::default()).await
    }

    async fn await_job(&self, job: RestoreJob) -> anyhow::Result<RestoreJob> {
        restore_jobs::wait(&self.0, job, RestorePurpose::Rebuild).await
    }

    async fn await_table(&self, table: &str) -> anyhow::Result<()> {
        restore::wait(&self.0, table).await
    }

    fn show(&self, line: &str) {
        errln!("{line}");
    }
}
