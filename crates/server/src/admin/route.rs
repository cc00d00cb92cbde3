//! Maps a path and a body to an admin call.

mod drills;
mod identities;

use super::faults::FaultCall;
use http::{Method, Uri};
use meridian_admin::backend::{
    AdminCall, ArchivedSource, IdentityCall, RestoreKind, RewindCall, TriggerCall,
};
use meridian_admin::notice::Notices;
use meridian_admin::types::{
    AddRegionRequest, BlackholeRequest, CompareRequest, DropRequest, EvacuateRequest, FailRequest,
    FailbackRequest, FillRequest, HandoverRequest, InitRequest, NodeRequest, RemoveNodeRequest,
    RemovePlanRequest, RemoveRegionRequest, RestoreJobId, RestoreRequest, RewrapRequest,
    RoleRequest, SetRpoRequest, SplitRequest, SwapRequest, UntimedFaults,
};
use meridian_admin::types::{CancelRequest, DescriptionsQuery};
use meridian_admin::{Body, InvalidBody};
use meridian_control::global::operations::Selection;
use meridian_control::identities::AdminPermission;
use meridian_control::rpo_limit::RpoLimit;
use serde_json::Value;

/// What a request wants done.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    Call(AdminCall),
    BlackHole(bool),
    Faults(FaultCall),
    Config,
    OpenApi,
}

impl Action {
    /// What who asks must be allowed.
    pub fn needs(&self) -> AdminPermission {
        match self {
            Action::Call(call) => call.needs(),
            Action::BlackHole(_) => AdminPermission::Operate,
            Action::Faults(call) => call.needs(),
            Action::Config | Action::OpenApi => AdminPermission::Read,
        }
    }
}

/// Why a request means nothing.
#[derive(Debug, PartialEq, Eq)]
pub enum Unroutable {
    NotFound,
    Invalid(String),
}

impl From<InvalidBody> for Unroutable {
    fn from(error: InvalidBody) -> Self {
        Unroutable::Invalid(error.to_string())
    }
}

/// Finds out what a call of the admin listener wants done.
pub fn action(method: &Method, uri: &Uri, body: &Value) -> Result<Action, Unroutable> {
    let path: Vec<String> = uri.path().split('/').skip(1).map(unescaped).collect();
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let query = Query(uri.query().unwrap_or_default());
    if let ["admin", "faults", below @ ..] = &path[..] {
        let call = FaultCall::parse(method, below, body).ok_or(Unroutable::NotFound)?;
        return Ok(Action::Faults(call?));
    }
    match *method {
        Method::GET if path == ["admin", "config"] => Ok(Action::Config),
        Method::GET if path == ["admin", "openapi.json"] => Ok(Action::OpenApi),
        Method::GET => reading(&path, &query).map(Action::Call),
        Method::POST => match path[..] {
            ["admin", "blackhole"] => Ok(Action::BlackHole(BlackholeRequest::from_json(body)?.on)),
            _ => doing(&path, body).map(|call| Action::Call(drills::fenced(call, &query))),
        },
        _ => Err(Unroutable::NotFound),
    }
}

fn reading(path: &[&str], query: &Query<'_>) -> Result<AdminCall, Unroutable> {
    Ok(match *path {
        ["admin", "status"] => AdminCall::Status,
        ["admin", "tables"] => AdminCall::Tables,
        ["admin", "regions"] => AdminCall::Regions { survivors: query.flag("survivors")? },
        ["admin", "comparisons"] => AdminCall::Comparisons { keys: query.flag("keys")? },
        ["admin", "drill" | "runs", ..] => drills::reading(path, query)?,
        ["admin", "operations"] => AdminCall::Operations,
        ["admin", "lag"] => AdminCall::Lag,
        ["admin", "readiness"] => {
            AdminCall::ReadinessEvidence { node_only: query.flag("node_only")? }
        }
        ["admin", "tasks"] => AdminCall::Tasks,
        ["admin", "top"] => AdminCall::Top,
        ["admin", "hot-keys", table] => {
            AdminCall::HotKeys { table: table.to_owned(), index: query.text("index") }
        }
        ["admin", "replicas", table] => AdminCall::Replicas { table: table.to_owned() },
        ["admin", "partitions", table] => AdminCall::Partitions { table: table.to_owned() },
        ["admin", "archive"] => query
            .text("vault")
            .map_or(AdminCall::Archived, |vault| AdminCall::VaultContents { vault }),
        ["admin", "recovery", "descriptions"] => {
            let named = query.text("vault").zip(query.text("cluster"));
            let (vault, cluster) =
                named.ok_or_else(|| invalid("`vault` and `cluster` are required"))?;
            AdminCall::VaultDescriptions(DescriptionsQuery { vault, cluster })
        }
        ["admin", "recovery", "tables"] => AdminCall::RecoveredTables,
        ["admin", "recovery", "history"] => AdminCall::RecoveryHistory,
        ["admin", "objectives"] => AdminCall::Objectives,
        ["admin", "triggers"] => AdminCall::Triggers,
        ["admin", "backups"] => AdminCall::Backups,
        ["admin", "backup-plans"] => AdminCall::BackupPlans,
        ["admin", "identities"] => AdminCall::Identities(IdentityCall::List),
        ["admin", "restore-jobs"] => {
            let named = query.text("region").zip(query.number("number")?);
            let (region, number) =
                named.ok_or_else(|| invalid("`region` and `number` are required"))?;
            AdminCall::RestoreJob { id: RestoreJobId { region, number }, acknowledge: false }
        }
        ["admin", "rewind", id] => AdminCall::RewindProgress { id: id.to_owned() },
        ["admin", "restoring", table] => AdminCall::Restoring { table: table.to_owned() },
        ["admin", "region", region, "stranded"] => AdminCall::StrandedTables {
            region: region.to_owned(),
            since_ms: query.number("since_ms")?.unwrap_or(0),
        },
        ["admin", "conflicts", table] => AdminCall::Conflicts { table: table.to_owned() },
        ["admin", "digest", table] => {
            AdminCall::Digest { table: table.to_owned(), partition: query.number("partition")? }
        }
        // The entries of an index are kept as a table of this name.
        ["admin", "digest", table, index] => AdminCall::Digest {
            table: format!("{table}/{index}"),
            partition: query.number("partition")?,
        },
        ["admin", "dump", table] => AdminCall::Dump {
            table: table.to_owned(),
            partition: partition(query)?,
            after: query.text("after"),
        },
        ["admin", "entries", table, index] => AdminCall::Entries {
            table: table.to_owned(),
            index: index.to_owned(),
            partition: partition(query)?,
            after: query.text("after"),
        },
        _ => return Err(Unroutable::NotFound),
    })
}

fn partition(query: &Query<'_>) -> Result<u64, Unroutable> {
    query.number("partition")?.ok_or_else(|| invalid("`partition` is needed"))
}

fn doing(path: &[&str], body: &Value) -> Result<AdminCall, Unroutable> {
    let node = || NodeRequest::from_json(body).map(|request| request.node);
    let rewind = |call| AdminCall::Rewind { call: Box::new(call), caller: None };
    Ok(match *path {
        ["admin", "cluster", "init"] => {
            let InitRequest { nodes } = Body::from_json(body)?;
            AdminCall::ClusterInit { nodes }
        }
        ["admin", "notices"] => AdminCall::Notices(Notices::from_json(body)?),
        ["admin", "drill" | "runs", _] => drills::doing(path, body)?,
        ["admin", "upgrade", "finalize"] => AdminCall::FinalizeUpgrade,
        ["admin", "region", region, verb] => of_region(region.to_owned(), verb, body)?,
        ["admin", "operations", "cancel"] => {
            AdminCall::OperationCancel { id: CancelRequest::from_json(body)?.id }
        }
        ["admin", "archive", "delete"] => {
            AdminCall::DeleteArchived(Box::new(Body::from_json(body)?))
        }
        ["admin", "rewrap"] => {
            let RewrapRequest { cluster, region, vault } = Body::from_json(body)?;
            AdminCall::Rewrap { cluster, region, vault }
        }
        ["admin", "triggers", "create"] => {
            AdminCall::ChangeTrigger(Box::new(TriggerCall::Create(Body::from_json(body)?)))
        }
        ["admin", "triggers", "update"] => {
            AdminCall::ChangeTrigger(Box::new(TriggerCall::Update(Body::from_json(body)?)))
        }
        ["admin", "triggers", "delete"] => {
            AdminCall::ChangeTrigger(Box::new(TriggerCall::Delete(Body::from_json(body)?)))
        }
        ["admin", "recovery", "strong"] => {
            AdminCall::RecoverStrong(Box::new(Body::from_json(body)?))
        }
        ["admin", "recovery", "kinesis"] => {
            AdminCall::RecoverKinesis(Box::new(Body::from_json(body)?))
        }
        ["admin", "objectives", "set"] => AdminCall::SetObjective(Box::new(Body::from_json(body)?)),
        ["admin", "objectives", "remove"] => {
            let meridian_admin::types::RemoveObjectiveRequest { name } = Body::from_json(body)?;
            AdminCall::RemoveObjective { name }
        }
        ["admin", "backups", "copy"] => AdminCall::CopyBackup(Body::from_json(body)?),
        ["admin", "backup-plans", "preview"] => {
            AdminCall::PreviewPlan(Box::new(Body::from_json(body)?))
        }
        ["admin", "backup-plans", "apply"] => {
            AdminCall::ApplyPlan(Box::new(Body::from_json(body)?))
        }
        ["admin", "backup-plans", "remove"] => {
            AdminCall::RemovePlan { name: RemovePlanRequest::from_json(body)?.name }
        }
        ["admin", "restore"] => restore(Body::from_json(body)?)?,
        ["admin", "restore-jobs", "start"] => {
            AdminCall::StartRestoreJob(Box::new(Body::from_json(body)?))
        }
        ["admin", "restore-jobs", "acknowledge"] => {
            AdminCall::RestoreJob { id: Body::from_json(body)?, acknowledge: true }
        }
        ["admin", "compare"] => {
            let CompareRequest {
                source,
                backup,
                cluster,
                region,
                vault,
                at_ms,
                restored,
                partition,
            } = Body::from_json(body)?;
            let from = ArchivedSource { source, is_backup: backup, cluster, region, vault };
            AdminCall::Compare { from, restored, partition, at_ms }
        }
        ["admin", "comparisons", "start"] => {
            let meridian_admin::types::StartComparisonsRequest { table } = Body::from_json(body)?;
            AdminCall::StartComparisons { table }
        }
        ["admin", "comparisons", "replace"] => AdminCall::ReplaceReplica(Body::from_json(body)?),
        ["admin", "table", "swap"] => {
            let SwapRequest { first, second } = Body::from_json(body)?;
            AdminCall::TableSwap { first, second }
        }
        ["admin", "table", "drop"] => match Body::from_json(body)? {
            DropRequest { table, force: false } => AdminCall::TableDrop { table },
            DropRequest { table, force: true } => AdminCall::TableForceDrop { table },
        },
        ["admin", "rewinds", "preview"] => rewind(RewindCall::Preview(Body::from_json(body)?)),
        ["admin", "rewinds", "start"] => rewind(RewindCall::Start(Body::from_json(body)?)),
        ["admin", "rewinds", "left"] => rewind(RewindCall::Left(Body::from_json(body)?)),
        ["admin", "table", "set-rpo"] => set_rpo(body)?,
        ["admin", "table", "move"] => {
            AdminCall::TableMove(with_field(body, "write_region", "lets every region write")?)
        }
        ["admin", "table", "share-reads"] => {
            AdminCall::TableShareReads(with_field(body, "read_share", "removes the share")?)
        }
        ["admin", "table", "promote"] => AdminCall::TablePromote(Body::from_json(body)?),
        ["admin", "table", "waive"] => AdminCall::TableWaive(Body::from_json(body)?),
        ["admin", "table", "split"] => AdminCall::TableSplit(Body::from_json(body)?),
        ["admin", "partition", "split"] => {
            let SplitRequest { table, partition } = Body::from_json(body)?;
            AdminCall::PartitionSplit { table, partition }
        }
        ["admin", "fault"] => {
            let UntimedFaults { clock_ahead_ms, disk_full } = Body::from_json(body)?;
            AdminCall::Fault { clock_ahead_ms, disk_full }
        }
        ["admin", "node", "start"] => AdminCall::NodeStart { node: node()? },
        ["admin", "node", "add"] => AdminCall::NodeAdd { node: node()? },
        ["admin", "node", "drain"] => AdminCall::NodeDrain { node: node()? },
        ["admin", "node", "remove"] => {
            let RemoveNodeRequest { node, force } = Body::from_json(body)?;
            AdminCall::NodeRemove { node, force }
        }
        ["admin", ref path @ ..] => AdminCall::Identities(identities::call(path, body)?),
        _ => return Err(Unroutable::NotFound),
    })
}

fn invalid(text: &str) -> Unroutable {
    Unroutable::Invalid(text.to_owned())
}

fn of_region(region: String, verb: &str, body: &Value) -> Result<AdminCall, Unroutable> {
    Ok(match verb {
        "fail" => {
            let FailRequest { override_epoch, without_majority, force } = Body::from_json(body)?;
            AdminCall::RegionFail { region, override_epoch, without_majority, force }
        }
        "restore" => {
            AdminCall::RegionRestore { region, force: FailbackRequest::from_json(body)?.force }
        }
        "handover" => {
            AdminCall::RegionHandover { region, token: HandoverRequest::from_json(body)?.token }
        }
        "evacuate" => {
            let EvacuateRequest { target, abort, keep_regional } = Body::from_json(body)?;
            AdminCall::RegionEvacuate { region, target, abort, keep_regional }
        }
        "add" => {
            let AddRegionRequest { rebuild, fill, fill_former } = Body::from_json(body)?;
            let tables = match (fill, fill_former) {
                (None, false) => return Ok(AdminCall::RegionAdd { region, rebuild }),
                (None, true) => Selection::Former,
                (Some(fill), false) => fill.tables.map_or(Selection::All, Selection::Named),
                (Some(_), true) => {
                    return Err(invalid("only one of `fill` and `fill_former` may be given"));
                }
            };
            AdminCall::RegionAddAndFill { region, rebuild, tables }
        }
        "role" => {
            AdminCall::RegionRole { region, is_witness: RoleRequest::from_json(body)?.is_witness }
        }
        "fill" => AdminCall::RegionFill { region, tables: FillRequest::from_json(body)?.tables },
        "remove" => {
            AdminCall::RegionRemove { region, force: RemoveRegionRequest::from_json(body)?.force }
        }
        _ => return Err(Unroutable::NotFound),
    })
}

fn restore(request: RestoreRequest) -> Result<AdminCall, Unroutable> {
    let RestoreRequest { source, backup, cluster, region, vault, at_ms, to, all_settings, scratch } =
        request;
    let kind = match (all_settings, scratch) {
        (true, true) => {
            return Err(invalid("only one of `all_settings` and `scratch` may be true"));
        }
        (true, false) => RestoreKind::AllSettings,
        (false, true) => RestoreKind::Scratch,
        (false, false) => RestoreKind::Usual,
    };
    let from = ArchivedSource { source, is_backup: backup, cluster, region, vault };
    Ok(AdminCall::Restore { from, to, at_ms, kind })
}

/// Reads a request in which a nullable field must be present, so that a misspelled name does not remove a setting.
fn with_field<R: Body>(body: &Value, field: &str, if_null: &str) -> Result<R, Unroutable> {
    let request = R::from_json(body)?;
    body.get(field).ok_or_else(|| invalid(&format!("`{field}` is required; null {if_null}")))?;
    Ok(request)
}

fn set_rpo(body: &Value) -> Result<AdminCall, Unroutable> {
    let SetRpoRequest { table, rpo_limit_ms } =
        with_field(body, "rpo_limit_ms", "removes the limit")?;
    let limit = rpo_limit_ms.map(RpoLimit::from_ms).transpose();
    Ok(AdminCall::TableSetRpo { table, limit: limit.map_err(|error| invalid(&error.to_string()))? })
}

struct Query<'a>(&'a str);

impl Query<'_> {
    fn text(&self, name: &str) -> Option<String> {
        let pairs = self.0.split('&').filter_map(|pair| pair.split_once('='));
        pairs.filter(|(key, _)| *key == name).map(|(_, value)| unescaped(value)).next()
    }

    fn flag(&self, name: &str) -> Result<bool, Unroutable> {
        let flag = self.text(name).map_or(Ok(false), |text| text.parse());
        flag.map_err(|_| invalid(&format!("`{name}` must be true or false")))
    }

    fn number(&self, name: &str) -> Result<Option<u64>, Unroutable> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let number = text.parse().ok();
        number.map(Some).ok_or_else(|| Unroutable::Invalid(format!("`{name}` must be a number")))
    }
}

/// Undoes percent-encoding; what is not an escape stays as it is.
fn unescaped(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}
