//! How a recovery reaches the cluster that receives the tables.

use async_trait::async_trait;
use meridian_admin::calls::Call;
use meridian_admin::types::{Regions, RestoreJob};
use serde_json::Value;
use std::rc::Rc;

pub type Nodes = Rc<dyn Connection>;

/// The admin listeners of a cluster or of one region. An implementation chooses the node, and shows the progress.
#[async_trait(?Send)]
pub trait Connection {
    /// The nodes of any region of the same cluster.
    fn of_region(&self, region: &str) -> anyhow::Result<Nodes>;

    /// Sends an idempotent call to a node that responds. The error of a refusal is a `CallError`.
    async fn call(&self, call: &Call<Value>) -> anyhow::Result<Value>;

    async fn regions(&self) -> anyhow::Result<Regions>;

    /// Returns the job once it has completed or failed.
    async fn await_job(&self, job: RestoreJob) -> anyhow::Result<RestoreJob>;

    /// Waits until a table that is being restored serves requests.
    async fn await_table(&self, table: &str) -> anyhow::Result<()>;

    /// Shows the operator one line of progress or advice.
    fn show(&self, line: &str);
}
