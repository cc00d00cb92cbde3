//! The admin calls that preview, start and follow a rewind, and list the items that it leaves alone.
//!
//! Previews and lists are derived from the archive on request, so that no key is stored for them.
//!
//! Tested by `cluster_tests/backup/rewinds` of `meridian-node`.

use super::history::{
    History, STATE_UNKNOWN, Times, check_same_table, format_time, state_unknown_error,
};
use super::host::Host;
use super::selection::{INVALID, Outcome, Selection, decode_optional_image};
use crate::archive::Archive;
use crate::jobs::JobError;
use meridian_admin::Body;
use meridian_admin::backend::{AdminError, RewindCall};
use meridian_admin::types::{
    LeftItem, LeftItems, LeftItemsRequest, OperationState, Rewind, RewindAction, RewindExample,
    RewindPreview, RewindRequest,
};
use meridian_archive::{Undo, UndoAction};
use meridian_base::{boxed, hex};
use meridian_control::region::{
    BulkCaller, Command, JobId, Refusal, RewindCommand, RewindCounts, RewindPlan, TableRecord,
};
use meridian_model::KeyRange;
use meridian_replica::context::NodeContext;
use meridian_replica::errors::admin_result;
use serde_json::Value;
use std::ops::Bound;
use std::sync::Arc;

/// The maximum size of the expressions with their names and values, which the region group stores.
const FILTER_BYTES_MAX: usize = 64 << 10;
const EXAMPLES_PER_ACTION: usize = 3;
/// The approximate size of a page of the items that a rewind leaves unchanged.
const PAGE_BYTES_MAX: usize = 4 << 20;
const LEFT_ITEM_OVERHEAD_BYTES: usize = 64;
const CHANGED_LATER: &str = "changed after the period";
const EXPIRED: &str = "the time to live of its old state has passed";

impl From<JobError> for AdminError {
    fn from(job_error: JobError) -> Self {
        match job_error {
            JobError::Transient(message) => AdminError::Unavailable(message),
            JobError::Failed(failure) => match failure.code.as_str() {
                INVALID => AdminError::Invalid(failure.message),
                STATE_UNKNOWN => AdminError::TimeNotArchived(failure.message),
                "AccessDenied" => AdminError::Forbidden(failure.message),
                _ => AdminError::Refused(failure.message),
            },
        }
    }
}

#[boxed]
pub async fn call(
    archive: &Archive,
    host: &dyn Host,
    call: RewindCall,
    caller: Option<BulkCaller>,
) -> Result<Value, AdminError> {
    let request = match &call {
        RewindCall::Preview(request) | RewindCall::Start(request) => request,
        RewindCall::Left(left) => &left.rewind,
    };
    archive.node.await_region_quorum().await?;
    if let Some(caller) = &caller {
        host.authorize_rewind(&request.table, caller).await?;
    }
    let prepared = PreparedRewind::new(archive, host, request).await?;
    Ok(match &call {
        RewindCall::Preview(_) => prepared.preview(host).await?.to_json(),
        RewindCall::Start(request) => prepared.start(request, caller).await?.to_json(),
        RewindCall::Left(request) => prepared.list_left_items(request).await?.to_json(),
    })
}

#[boxed]
pub async fn progress(node: &NodeContext, id: &str) -> Result<Rewind, AdminError> {
    let state = node.await_region_quorum().await?;
    let record = id.parse().ok().and_then(|id| state.rewind(id)).ok_or_else(|| {
        AdminError::NotFound(format!(
            "region {} has no rewind {id}; see `meridian admin operations`",
            state.name()
        ))
    })?;
    let (outcome, failure) = OperationState::of(record.end().as_ref());
    Ok(Rewind {
        id: id.to_owned(),
        operation: format!("rewind/{}/{id}", state.name()),
        table: record.plan.table_name.clone(),
        state: outcome,
        progress: failure.unwrap_or_else(|| record.summary()),
        to_ms: record.plan.to_ms,
        until_ms: record.plan.until_ms,
        started_ms: record.id.at_ms,
        ended_ms: record.ended_ms,
        counts: record.progress.counts.into(),
    })
}

/// The end of the period, if the request is valid.
fn validate(request: &RewindRequest, now_ms: u64) -> Result<u64, AdminError> {
    let to_ms = request.to_ms;
    let until_ms = request.until_ms.unwrap_or(now_ms);
    let problem = if to_ms.max(until_ms) > now_ms {
        let latest = format_time(to_ms.max(until_ms));
        format!(
            "{latest} is in the future, because it is now {}; check the time zone",
            format_time(now_ms)
        )
    } else if until_ms <= to_ms {
        format!(
            "the period must end after {}, and not at {}",
            format_time(to_ms),
            format_time(until_ms)
        )
    } else if request.items_per_s_max == Some(0) {
        "`items_per_s_max` must be at least 1".to_owned()
    } else if request.filter_specification().is_some_and(|it| it.len() > FILTER_BYTES_MAX) {
        format!(
            "the expressions and their values exceed {FILTER_BYTES_MAX} bytes; divide the rewind"
        )
    } else {
        return Ok(until_ms);
    };
    Err(AdminError::Invalid(problem))
}

/// A valid request, whose history is archived up to the time of `id`.
struct PreparedRewind<'a> {
    archive: &'a Archive,
    table: Arc<TableRecord>,
    selection: Selection,
    history: History,
    id: JobId,
    until_ms: u64,
}

impl<'a> PreparedRewind<'a> {
    async fn new(
        archive: &'a Archive,
        host: &dyn Host,
        request: &RewindRequest,
    ) -> Result<PreparedRewind<'a>, AdminError> {
        let node = &archive.node;
        let name = &request.table;
        let table = node.visible_table(name).ok_or_else(|| AdminError::table_not_found(name))?;
        if table.own.lacks_policy() {
            return Err(AdminError::Refused(format!(
                "table {name} lacks its resource policy; put one, or run `meridian admin table waive`"
            )));
        }
        if !table.serves() {
            let status = table.status;
            return Err(AdminError::Refused(format!("table {name} is {status:?}, and not Active")));
        }
        let until_ms = validate(request, node.options.clock.now_ms())?;
        let filter = request.filter_specification();
        let selection = Selection::new(&table, filter.as_deref(), request.overwrite)?;
        check_same_table(archive, &table, request.to_ms).await?;
        // Later writes that have not arrived would be overwritten.
        let needed_ms = if request.overwrite { until_ms } else { node.options.clock.now_ms() };
        if let Some(ms) = host.await_earlier_writes(&table).await.filter(|ms| *ms < needed_ms) {
            let reason = format!(
                "it has the writes of other regions only up to {}, and waits for those that are not marked \
                 Lost (see `meridian admin lag`)",
                format_time(ms)
            );
            return Err(state_unknown_error(node, &table, needed_ms, &reason, None).into());
        }
        let id = archive.new_job_id();
        let times = Times { to_ms: request.to_ms, until_ms, read_ms: id.at_ms };
        let history = History::open(archive, &table, times).await?;
        Ok(PreparedRewind { archive, table, selection, history, id, until_ms })
    }

    fn outcome(&self, undo: &Undo) -> Result<Outcome, JobError> {
        Ok(self.selection.decide(&self.table, undo, self.id.at_ms)?.0)
    }

    async fn preview(&self, host: &dyn Host) -> Result<RewindPreview, JobError> {
        self.history
            .check_old_state_known(self.archive, host, &self.table, &self.selection, &|| ())
            .await?;
        let mut counts = RewindCounts::default();
        let mut examples = Vec::new();
        for part in self.history.parts_within(&self.selection.range) {
            let mut reader = self.history.read(&part).await?;
            while let Some(batch) = reader.next_batch().await? {
                for undo in self.selection.select(batch)? {
                    let outcome = self.outcome(&undo)?;
                    outcome.count(&mut counts);
                    if let Outcome::Written(step) = outcome {
                        self.add_example(&mut examples, step, &undo)?;
                    }
                }
                tokio::task::yield_now().await;
            }
        }
        Ok(RewindPreview { until_ms: self.until_ms, counts: counts.into(), examples })
    }

    fn add_example(
        &self,
        examples: &mut Vec<RewindExample>,
        step: UndoAction,
        undo: &Undo,
    ) -> Result<(), JobError> {
        let action = match step {
            UndoAction::Restore => RewindAction::Restore,
            UndoAction::Recreate => RewindAction::Recreate,
            UndoAction::Delete => RewindAction::Delete,
        };
        if examples.iter().filter(|it| it.action == action).count() < EXAMPLES_PER_ACTION {
            examples.push(RewindExample {
                action,
                key: self.archive.node.key_json(self.table.id, &undo.key),
                current: decode_optional_image(undo.current())?
                    .as_ref()
                    .map(NodeContext::item_json),
                rewound: decode_optional_image(undo.old.as_ref())?
                    .as_ref()
                    .map(NodeContext::item_json),
            });
        }
        Ok(())
    }

    async fn list_left_items(&self, request: &LeftItemsRequest) -> Result<LeftItems, JobError> {
        if request.rewind.until_ms.is_none() {
            return Err(JobError::failed(INVALID, "`rewind.until_ms` is required"));
        }
        let start = match request.after.as_deref().map(hex::decode) {
            None => Bound::Unbounded,
            Some(Some(key)) => Bound::Excluded(key),
            Some(None) => {
                return Err(JobError::failed(INVALID, "`after` is not the `next` of a page"));
            }
        };
        let rest = KeyRange::of_bounds(&start, &Bound::Unbounded);
        let mut items = Vec::new();
        let mut bytes = 0;
        for part in self.history.parts_within(&self.selection.range.intersection(&rest)) {
            let mut reader = self.history.read(&part).await?;
            while let Some(batch) = reader.next_batch().await? {
                for undo in self.selection.select(batch)? {
                    let reason = match self.outcome(&undo)? {
                        _ if request.started_ms.is_some_and(|ms| undo.was_rewound_after(ms)) => {
                            continue;
                        }
                        Outcome::ChangedLater => CHANGED_LATER.to_owned(),
                        Outcome::Invalid(reason) => reason,
                        Outcome::Expired if undo.current().is_some() => EXPIRED.to_owned(),
                        Outcome::Written(_) | Outcome::Unneeded | Outcome::Expired => continue,
                    };
                    bytes += undo.key.len() + reason.len() + LEFT_ITEM_OVERHEAD_BYTES;
                    items.push(LeftItem {
                        key: self.archive.node.key_json(self.table.id, &undo.key),
                        reason,
                    });
                    if bytes >= PAGE_BYTES_MAX {
                        return Ok(LeftItems { items, next: Some(hex::encode(&undo.key)) });
                    }
                }
                tokio::task::yield_now().await;
            }
        }
        Ok(LeftItems { items, next: None })
    }

    async fn start(
        &self,
        request: &RewindRequest,
        caller: Option<BulkCaller>,
    ) -> Result<Rewind, AdminError> {
        let id = self.id;
        let name = &self.table.name;
        let sealed_filter = match request.filter_specification() {
            Some(filter) => Some(self.history.seal_filter(id, &filter).await?),
            None => None,
        };
        let plan = Box::new(RewindPlan {
            table: self.table.id,
            table_name: name.clone(),
            to_ms: request.to_ms,
            until_ms: self.until_ms,
            sealed_filter,
            overwrites: request.overwrite,
            items_per_s_max: request.items_per_s_max,
            caller,
        });
        let command = Command::Rewind(RewindCommand::Start { id, plan });
        let result = self.archive.node.control.region(&command).await;
        if matches!(result, Ok(Err(Refusal::BulkPutRunning))) {
            return Err(AdminError::Refused(format!(
                "a rewind or bulk put of table {name} is running; wait for it or cancel it, see \
                 `meridian admin operations`"
            )));
        }
        admin_result(result)?;
        progress(&self.archive.node, &id.to_string()).await
    }
}
