//! The table of admin routes.
//!
//! An entry has these parts:
//!
//! ```text
//! /// The summary in the OpenAPI description.
//! name(path parameters): METHOD "path", RequestType => ResponseType,
//!     access rules, |request| the action that a node performs;
//! ```
//!
//! An entry without the last line is served by routers, not by nodes. The OpenAPI description lists the routes in the
//! order of the table.
//!
//! Tested by `calls/tests.rs`.

use super::access::{IDENTITIES, OPERATE, READ};
use super::action::{Action, FaultCall};
use super::call::{Call, RawCall};
use super::convert;
use super::identities::{holder, permissions};
use super::route::{NodeHandler, Route};
use crate::backend::{AdminCall, DrillCall, IdentityCall, RewindCall, TriggerCall};
use crate::body::{Body, Empty};
use crate::fault::{Member, NodeFaults, StartFault, StopFault};
use crate::notice::Notices;
use crate::outages::messages::{HeardRouters, PostedObservation, RouterHeartbeat};
use crate::types::*;
use http::Method;
use meridian_control::identities::Change;
use serde_json::Value;

/// Expands to its argument, or to `()` without one.
macro_rules! type_or_unit {
    () => {
        ()
    };
    ($type:ty) => {
        $type
    };
}

/// Expands to the handler of a route on nodes, if the route has one.
macro_rules! node_handler {
    (($($segment:ident),*), $request:ty) => { None };
    (($($segment:ident),*), $request:ty, $access:expr, $binding:pat, $action:expr) => {
        Some(NodeHandler {
            access: $access,
            parse: |request| {
                let [$($segment),*] = request.path_parameters();
                let $binding = request.typed::<$request>();
                Ok(Action::from($action))
            },
        })
    };
}

macro_rules! routes {
    ($(
        #[doc = $summary:literal]
        $name:ident($($segment:ident),*): $method:ident $path:literal $(, $request:ty)? => $response:ty
            $(, $access:expr, |$binding:pat_param| $action:expr)?;
    )+) => {
        $(
            #[doc = $summary]
            pub fn $name($($segment: &str,)* $(request: &$request)?) -> Call<$response> {
                let call = RawCall::new(Method::$method, $path, &[$((stringify!($segment), $segment)),*]);
                Call::new(call$(.with(<$request>::to_json(request)))?)
            }
        )+

        pub(super) static ROUTES: &[Route] = &[$(Route {
            method: Method::$method,
            path: $path,
            node_handler: node_handler!(
                ($($segment),*), type_or_unit!($($request)?) $(, $access, $binding, $action)?
            ),
        }),+];

        #[cfg(test)]
        pub(crate) fn all() -> Vec<crate::openapi::Route> {
            use crate::openapi::{BodyType, Route};
            vec![$(Route {
                name: stringify!($name),
                summary: $summary.trim(),
                method: Method::$method,
                path: $path,
                request: [$(BodyType::of::<$request>())?].into_iter().next(),
                response: BodyType::of::<$response>(),
            }),+]
        }
    };
}

routes! {
    /// The cluster, and the partitions of the node's region.
    status(): GET "/admin/status" => ClusterStatus,
        READ, |_| AdminCall::Status;
    /// The tables of the node's region.
    tables(): GET "/admin/tables" => Tables,
        READ, |_| AdminCall::Tables;
    /// The regions and their states.
    list_regions(): GET "/admin/regions", RegionsQuery => Regions,
        READ, |request| AdminCall::Regions { survivors: request.query()?.survivors };
    /// The lag of replication into the node's region.
    lag(): GET "/admin/lag" => Lags,
        READ, |_| AdminCall::Lag;
    /// What the node knows about the consequences of losing a region. It wakes no partition.
    readiness_evidence(): GET "/admin/readiness", ReadinessQuery => NodeEvidence,
        READ, |request| AdminCall::ReadinessEvidence { node_only: request.query()?.node_only };
    /// The node's background tasks.
    tasks(): GET "/admin/tasks" => Tasks,
        READ, |_| AdminCall::Tasks;
    /// The latency of each table at the node, and its slow requests.
    top(): GET "/admin/top" => Top,
        READ, |_| AdminCall::Top;
    /// The node's most accessed and most throttled keys of a table. An access key must be allowed to scan it.
    hot_keys(table): GET "/admin/hot-keys/{table}", HotKeysQuery => HotKeys,
        READ.audited(), |request| AdminCall::HotKeys { table, index: request.query()?.index };
    /// The configuration of the node or router, without secrets.
    config(): GET "/admin/config" => Value,
        READ, |_| Action::Config;
    /// The OpenAPI description of the node's release.
    openapi(): GET "/admin/openapi.json" => Value,
        READ, |_| Action::OpenApi;
    /// The partitions of a table in the node's region.
    partitions(table): GET "/admin/partitions/{table}" => Partitions,
        READ, |_| AdminCall::Partitions { table };
    /// The size and the request count of the node's replicas of a table.
    replicas(table): GET "/admin/replicas/{table}" => Replicas,
        READ, |_| AdminCall::Replicas { table };
    /// The conflicts that the node's region has recorded for a table.
    conflicts(table): GET "/admin/conflicts/{table}" => Conflicts,
        OPERATE.audited(), |_| AdminCall::Conflicts { table };
    /// The digests of the node's replicas of a table.
    digest(table): GET "/admin/digest/{table}", DigestQuery => Vec<Digest>,
        READ, |request| AdminCall::Digest { table, partition: request.query()?.partition };
    /// The digests of the node's replicas of a global index.
    index_digest(table, index): GET "/admin/digest/{table}/{index}", DigestQuery => Vec<Digest>,
        READ, |request| {
            // The entries of an index are stored as a table with this name.
            let table = format!("{table}/{index}");
            AdminCall::Digest { table, partition: request.query()?.partition }
        };
    /// A page of the items in one of the node's replicas.
    dump(table): GET "/admin/dump/{table}", PageQuery => ItemPage,
        OPERATE.audited(), |request| {
            let PageQuery { partition, after } = request.query()?;
            AdminCall::Dump { table, partition, after }
        };
    /// A page of index entries: derived from a partition of the table, or stored in one of the index.
    entries(table, index): GET "/admin/entries/{table}/{index}", PageQuery => EntryPage,
        OPERATE.audited(), |request| {
            let PageQuery { partition, after } = request.query()?;
            AdminCall::Entries { table, index, partition, after }
        };
    /// Bootstraps the cluster from the nodes that have discovered each other.
    init_cluster(): POST "/admin/cluster/init", InitRequest => Bootstrapped,
        OPERATE, |request| AdminCall::ClusterInit { nodes: request.body()?.nodes };
    /// Raises the cluster to the highest feature level.
    finalize_upgrade(): POST "/admin/upgrade/finalize" => UpgradeFinalized,
        OPERATE, |_| AdminCall::FinalizeUpgrade;
    /// The backups and histories of the node's region that would expire if the hold on old backups were released.
    held_backups(): GET "/admin/upgrade/held-backups" => HeldBackups,
        READ, |_| AdminCall::HeldBackups;
    /// Releases the hold on old backups in every region, so that they expire. Does nothing if there is no hold.
    release_old_backups(): POST "/admin/upgrade/release-backups" => Empty,
        OPERATE, |_| AdminCall::ReleaseOldBackups;
    /// Adds a node that has contacted this one to their region.
    add_node(): POST "/admin/node/add", NodeRequest => NodeAdded,
        OPERATE, |request| AdminCall::NodeAdd { node: request.body()?.node };
    /// Starts moving every replica off a node.
    drain_node(): POST "/admin/node/drain", NodeRequest => NodeChanged,
        OPERATE, |request| AdminCall::NodeDrain { node: request.body()?.node };
    /// Removes a node permanently.
    remove_node(): POST "/admin/node/remove", RemoveNodeRequest => NodeChanged,
        OPERATE, |request| {
            let RemoveNodeRequest { node, force } = request.body()?;
            AdminCall::NodeRemove { node, force }
        };
    /// Starts a node. Only the control listener of a playground accepts this.
    start_node(): POST "/admin/node/start", NodeRequest => NodeStarted,
        OPERATE, |request| AdminCall::NodeStart { node: request.body()?.node };
    /// Moves a region's traffic away without losing a write, or aborts that.
    evacuate_region(region): POST "/admin/region/{region}/evacuate", EvacuateRequest => Evacuation,
        OPERATE.drill_fenced(), |request| {
            let EvacuateRequest { target, abort, keep_regional, force } = request.body()?;
            AdminCall::RegionEvacuate { region, target, abort, keep_regional, force }
        };
    /// Marks a region Lost.
    fail_region(region): POST "/admin/region/{region}/fail", FailRequest => RegionFailed,
        OPERATE.drill_fenced(), |request| {
            let FailRequest { override_epoch, without_majority, force } = request.body()?;
            AdminCall::RegionFail { region, override_epoch, without_majority, force }
        };
    /// Returns a region to service, and lists its stranded writes.
    fail_back_region(region): POST "/admin/region/{region}/restore", FailbackRequest => Failback,
        OPERATE.drill_fenced(), |request| AdminCall::RegionRestore { region, force: request.body()?.force };
    /// The stranded writes of a region that other regions have received, summarized by table.
    stranded_tables(region): GET "/admin/region/{region}/stranded", StrandedQuery => StrandedTables,
        READ, |request| AdminCall::StrandedTables { region, since_ms: request.query()?.since_ms.unwrap_or(0) };
    /// Hands traffic over to an Active region, for a router that prefers it.
    hand_over(region): POST "/admin/region/{region}/handover", HandoverRequest => HandedOver,
        OPERATE, |request| AdminCall::RegionHandover { region, token: request.body()?.token };
    /// Adds or rebuilds a region from the nodes that have contacted this one.
    add_region(region): POST "/admin/region/{region}/add", AddRegionRequest => RegionAdded,
        OPERATE, |request| convert::add_region(region, request.body()?)?;
    /// Creates replicas of the node's tables in a region. Repeat it to follow the progress.
    fill_region(region): POST "/admin/region/{region}/fill", FillRequest => Fill,
        OPERATE, |request| AdminCall::RegionFill { region, tables: request.body()?.tables };
    /// Makes a region a witness or a data region.
    set_region_role(region): POST "/admin/region/{region}/role", RoleRequest => RoleSet,
        OPERATE, |request| AdminCall::RegionRole { region, is_witness: request.body()?.is_witness };
    /// Removes a Lost region permanently.
    remove_region(region): POST "/admin/region/{region}/remove", RemoveRegionRequest => RegionRemoved,
        OPERATE, |request| AdminCall::RegionRemove { region, force: request.body()?.force };
    /// The long operations of the cluster and of the node's region, with their progress and outcome.
    operations(): GET "/admin/operations" => Operations,
        READ, |_| AdminCall::Operations;
    /// Cancels an operation. One on a node or a table must be cancelled in its region.
    cancel_operation(): POST "/admin/operations/cancel", CancelRequest => Operation,
        OPERATE, |request| AdminCall::OperationCancel { id: request.body()?.id };
    /// Stores a router's notices. Access keys cannot call this.
    post_notices(): POST "/admin/notices", Notices => Empty,
        OPERATE.routers_only(), |request| AdminCall::Notices(request.body()?);
    /// The outages and evacuations that the cluster has recorded.
    outage_records(): GET "/admin/outages" => OutageRecords,
        READ, |_| AdminCall::OutageRecords;
    /// Stores in memory which tables have traffic through a router. Access keys cannot call this.
    post_heartbeat(): POST "/admin/outages/heartbeat", RouterHeartbeat => HeardRouters,
        OPERATE.routers_only(), |request| AdminCall::RouterHeartbeat(request.body()?);
    /// Records what a router has seen of an outage. Access keys cannot call this.
    post_observation(): POST "/admin/outages/observation", PostedObservation => Empty,
        OPERATE.routers_only(), |request| AdminCall::ObserveOutage(Box::new(request.body()?));
    /// Splits a partition, and returns when its children serve requests.
    split_partition(): POST "/admin/partition/split", SplitRequest => Split,
        OPERATE, |request| {
            let SplitRequest { table, partition } = request.body()?;
            AdminCall::PartitionSplit { table, partition }
        };
    /// Starts or follows the split of every partition of a table.
    split_table(): POST "/admin/table/split", TableSplitRequest => TableSplit,
        OPERATE, |request| AdminCall::TableSplit(request.body()?);
    /// The progress and results of the background comparisons of the node's region.
    comparisons(): GET "/admin/comparisons", ComparisonsQuery => Comparisons,
        READ.operate_if("keys"), |request| AdminCall::Comparisons { keys: request.query()?.keys };
    /// Makes the comparisons of the node's region due now.
    start_comparisons(): POST "/admin/comparisons/start", StartComparisonsRequest => ComparisonsStarted,
        OPERATE, |request| AdminCall::StartComparisons { table: request.body()?.table, run: request.body()?.run };
    /// Overwrites a replica that differs with a copy of another.
    replace_replica(): POST "/admin/comparisons/replace", ReplaceReplicaRequest => ReplicaReplaced,
        OPERATE, |request| AdminCall::ReplaceReplica(request.body()?);
    /// The replicas, policies, deletion protection and point-in-time recovery of the tables in the node's region.
    protections(): GET "/admin/protections", ProtectionsQuery => RegionProtections,
        READ, |request| AdminCall::Protections(request.query()?);
    /// Adds a replica that has the policies, tags and deletion protection of the node's copy.
    add_replica(): POST "/admin/table/add-replica", AddReplicaRequest => Empty,
        OPERATE, |request| AdminCall::AddReplica(request.body()?);
    /// Enables point-in-time recovery in the node's region, or lengthens it.
    keep_recovery(): POST "/admin/table/keep-recovery", KeepRecoveryRequest => Empty,
        OPERATE, |request| AdminCall::KeepRecovery(request.body()?);
    /// Sets or removes the RPO limit of a global table.
    set_rpo_limit(): POST "/admin/table/set-rpo", SetRpoRequest => RpoLimitSet,
        OPERATE, |request| convert::set_rpo_limit(request.body_with_field("rpo_limit_ms", "removes the limit")?)?;
    /// Gives global tables a write region, or removes it, without losing an update.
    move_tables(): POST "/admin/table/move", MoveRequest => TablesMoved,
        OPERATE.drill_fenced(), |request| {
            AdminCall::TableMove(request.body_with_field("write_region", "lets every region write")?)
        };
    /// Has routers send a percentage of the eventually consistent reads of global tables to a region.
    share_reads(): POST "/admin/table/share-reads", ShareReadsRequest => ReadsShared,
        OPERATE.drill_fenced(), |request| {
            AdminCall::TableShareReads(request.body_with_field("read_share", "removes the share")?)
        };
    /// Makes regional tables strong together, while they serve. Repeat it to follow the progress.
    convert_tables(): POST "/admin/table/convert", ConvertRequest => StrongConversion,
        OPERATE, |request| AdminCall::ConvertTables(Box::new(request.body()?));
    /// Returns strong tables together to the node's region. Repeat it to follow the progress.
    revert_tables(): POST "/admin/table/revert", RevertRequest => StrongConversion,
        OPERATE, |request| AdminCall::RevertTables(request.body()?);
    /// Lets the partial replicas of a table serve that has lost its last complete one.
    promote_table(): POST "/admin/table/promote", PromoteRequest => Promoted,
        OPERATE, |request| AdminCall::TablePromote(request.body()?);
    /// Accepts that the region's replica of a table has not inherited some settings.
    waive_settings(): POST "/admin/table/waive", WaiveRequest => Waived,
        OPERATE, |request| AdminCall::TableWaive(request.body()?);
    /// Exchanges the names of two tables.
    swap_tables(): POST "/admin/table/swap", SwapRequest => Swapped,
        OPERATE, |request| {
            let SwapRequest { first, second } = request.body()?;
            AdminCall::TableSwap { first, second }
        };
    /// What a rewind would do. It changes nothing, and needs the same permissions.
    preview_rewind(): POST "/admin/rewinds/preview", RewindRequest => RewindPreview,
        OPERATE, |request| RewindCall::Preview(request.body()?);
    /// Starts undoing the changes of a period in a table.
    start_rewind(): POST "/admin/rewinds/start", RewindRequest => Rewind,
        OPERATE, |request| RewindCall::Start(request.body()?);
    /// A page of the items that a rewind leaves alone.
    left_items(): POST "/admin/rewinds/left", LeftItemsRequest => LeftItems,
        OPERATE, |request| RewindCall::Left(request.body()?);
    /// The progress or outcome of a rewind of the node's region.
    rewind(id): GET "/admin/rewind/{id}" => Rewind,
        READ, |_| AdminCall::RewindProgress { id };
    /// Deletes a scratch table, or a table that is being restored.
    drop_table(): POST "/admin/table/drop", DropRequest => Dropped,
        OPERATE, |request| match request.body()? {
            DropRequest { table, force: false } => AdminCall::TableDrop { table },
            DropRequest { table, force: true } => AdminCall::TableForceDrop { table },
        };
    /// The tables and backups in the object store, of all clusters and regions.
    archive(): GET "/admin/archive", ArchiveQuery => Archive,
        READ, |request| match request.query()? {
            ArchiveQuery { vault: Some(vault), .. } => AdminCall::VaultContents { vault },
            ArchiveQuery { at_ms: Some(at_ms), .. } => AdminCall::ArchivedAt { at_ms },
            ArchiveQuery { .. } => AdminCall::Archived,
        };
    /// What the regions of a cluster last recorded in a vault, or in the archive, about their tables and settings.
    vault_descriptions(): GET "/admin/recovery/descriptions", DescriptionsQuery => VaultDescriptions,
        READ, |request| AdminCall::VaultDescriptions(request.query()?);
    /// The tables of the node's region, with the copies or histories from which they were restored.
    recovered_tables(): GET "/admin/recovery/tables" => RecoveredTables,
        READ, |_| AdminCall::RecoveredTables;
    /// Makes a table strong that was restored from a vault. Repeat it to follow the progress.
    recover_strong_table(): POST "/admin/recovery/strong", RecoverStrongRequest => StrongConversion,
        OPERATE, |request| AdminCall::RecoverStrong(Box::new(request.body()?));
    /// Gives a table a disabled Kinesis destination, or enables it.
    recover_kinesis(): POST "/admin/recovery/kinesis", RecoverKinesisRequest => Empty,
        OPERATE, |request| AdminCall::RecoverKinesis(Box::new(request.body()?));
    /// The user backups of the node's region, with their plans and copies.
    backups(): GET "/admin/backups" => Backups,
        READ, |_| AdminCall::Backups;
    /// Starts a backup of a table in the node's region. It does not expire.
    create_backup(): POST "/admin/backups/create", CreateBackupRequest => Backup,
        OPERATE, |request| AdminCall::CreateBackup(request.body()?);
    /// Starts copying a backup to a vault.
    copy_backup(): POST "/admin/backups/copy", CopyBackupRequest => Backup,
        OPERATE, |request| AdminCall::CopyBackup(request.body()?);
    /// The backup plans of the cluster.
    backup_plans(): GET "/admin/backup-plans" => BackupPlans,
        READ, |_| AdminCall::BackupPlans;
    /// What applying a plan would select and expire in the node's region. It changes nothing.
    preview_backup_plan(): POST "/admin/backup-plans/preview", BackupPlan => PlanPreview,
        READ, |request| AdminCall::PreviewPlan(Box::new(request.body()?));
    /// Creates or changes a backup plan.
    apply_backup_plan(): POST "/admin/backup-plans/apply", ApplyPlanRequest => PlanChanged,
        OPERATE, |request| AdminCall::ApplyPlan(Box::new(request.body()?));
    /// Takes a plan's backups in the node's region now. Repeat it with `at_ms` until no table is waiting.
    run_backup_plan(): POST "/admin/backup-plans/run", RunPlanRequest => PlanRun,
        OPERATE, |request| AdminCall::RunPlan(request.body()?);
    /// Removes a backup plan. Its backups stay.
    remove_backup_plan(): POST "/admin/backup-plans/remove", RemovePlanRequest => PlanChanged,
        OPERATE, |request| AdminCall::RemovePlan { name: request.body()?.name };
    /// The triggers of the cluster. Their progress is a part of the status.
    triggers(): GET "/admin/triggers" => Triggers,
        READ, |_| AdminCall::Triggers;
    /// Creates a trigger. Repeating the call changes nothing.
    create_trigger(): POST "/admin/triggers/create", CreateTriggerRequest => TriggerDescription,
        OPERATE, |request| TriggerCall::Create(request.body()?);
    /// Changes, pauses or resumes a trigger, which keeps its position.
    update_trigger(): POST "/admin/triggers/update", UpdateTriggerRequest => TriggerDescription,
        OPERATE, |request| TriggerCall::Update(request.body()?);
    /// Deletes a trigger and its position.
    delete_trigger(): POST "/admin/triggers/delete", DeleteTriggerRequest => TriggerDescription,
        OPERATE, |request| TriggerCall::Delete(request.body()?);
    /// The master keys that the objects in the node's archive and vaults need.
    check_keys(): GET "/admin/archive/keys" => KeyCheck,
        READ, |_| AdminCall::CheckKeys;
    /// Wraps the data keys of an archive with the newest master key.
    rewrap(): POST "/admin/rewrap", RewrapRequest => Rewrapped,
        OPERATE, |request| {
            let RewrapRequest { cluster, region, vault } = request.body()?;
            AdminCall::Rewrap { cluster, region, vault }
        };
    /// Deletes a history or backup of a region that no longer exists.
    delete_archived(): POST "/admin/archive/delete", DeleteArchivedRequest => Empty,
        OPERATE, |request| AdminCall::DeleteArchived(Box::new(request.body()?));
    /// Creates a table and starts filling it from an archive.
    restore(): POST "/admin/restore", RestoreRequest => RestoreStarted,
        OPERATE, |request| convert::restore(request.body()?)?;
    /// Starts a restore, rebuild or verification that ends without its caller, or continues an equal one.
    start_restore_job(): POST "/admin/restore-jobs/start", RestoreJobRequest => RestoreJob,
        OPERATE, |request| AdminCall::StartRestoreJob(Box::new(request.body()?));
    /// The progress or outcome of a restore job.
    restore_job(): GET "/admin/restore-jobs", RestoreJobId => RestoreJob,
        OPERATE, |request| AdminCall::RestoreJob { id: request.query()?, acknowledge: false };
    /// Confirms that the outcome of a restore job was received, so that an equal request no longer reports it.
    acknowledge_restore_job(): POST "/admin/restore-jobs/acknowledge", RestoreJobId => RestoreJob,
        OPERATE, |request| AdminCall::RestoreJob { id: request.body()?, acknowledge: true };
    /// The progress of a restore.
    restore_progress(table): GET "/admin/restoring/{table}" => RestoreProgress,
        READ, |_| AdminCall::Restoring { table };
    /// Compares an archived partition with a restored table and with the live table.
    compare(): POST "/admin/compare", CompareRequest => Comparison,
        OPERATE, |request| convert::compare(request.body()?);
    /// All identities, without secrets.
    identities(): GET "/admin/identities" => Identities,
        IDENTITIES, |_| IdentityCall::List;
    /// Creates a user, group or role.
    add_holder(kind, name): POST "/admin/{kind}/{name}/add", PermissionsRequest => HolderChanged,
        IDENTITIES, |request| Change::Add { holder: holder(&kind, name)?, admin: permissions(request.body()?)? };
    /// Deletes a user, group or role.
    remove_holder(kind, name): POST "/admin/{kind}/{name}/remove" => HolderChanged,
        IDENTITIES, |_| Change::Remove { holder: holder(&kind, name)? };
    /// Replaces the admin permissions of a user, group or role.
    set_holder_permissions(kind, name): POST "/admin/{kind}/{name}/rights", PermissionsRequest => HolderChanged,
        IDENTITIES, |request| Change::SetAdmin { holder: holder(&kind, name)?, admin: permissions(request.body()?)? };
    /// Adds a user to a group.
    join_group(name): POST "/admin/group/{name}/join", MemberRequest => MembershipChanged,
        IDENTITIES, |request| Change::Join { user: request.body()?.user, group: name, is_member: true };
    /// Removes a user from a group.
    leave_group(name): POST "/admin/group/{name}/leave", MemberRequest => MembershipChanged,
        IDENTITIES, |request| Change::Join { user: request.body()?.user, group: name, is_member: false };
    /// Creates or replaces a policy.
    put_policy(name): POST "/admin/policy/{name}/put", PutPolicyRequest => PolicyChanged,
        IDENTITIES, |request| Change::PutPolicy { name, holder: request.holder()?, document: request.body()?.document };
    /// Deletes a shared policy, or the inline policy of a holder.
    remove_policy(name): POST "/admin/policy/{name}/remove", HolderName => PolicyChanged,
        IDENTITIES, |request| Change::RemovePolicy { name, holder: request.holder()? };
    /// Attaches a shared policy.
    attach_policy(name): POST "/admin/policy/{name}/attach", HolderName => PolicyChanged,
        IDENTITIES, |request| Change::Attach { policy: name, holder: request.required_holder()?, is_attached: true };
    /// Detaches a shared policy.
    detach_policy(name): POST "/admin/policy/{name}/detach", HolderName => PolicyChanged,
        IDENTITIES, |request| Change::Attach { policy: name, holder: request.required_holder()?, is_attached: false };
    /// Creates an access key for a user or a role.
    add_key(): POST "/admin/key/add", AddKeyRequest => NewKey,
        IDENTITIES, |request| {
            let owner = request.required_holder()?;
            let AddKeyRequest { session, seconds, .. } = request.body()?;
            IdentityCall::AddKey { owner, session, seconds }
        };
    /// Deletes all access keys after the loss of the cluster secret that encrypts them.
    reset_keys(): POST "/admin/key/reset" => KeysReset,
        IDENTITIES, |_| IdentityCall::ResetKeys;
    /// Enables an access key.
    enable_key(id): POST "/admin/key/{id}/on" => KeyChanged,
        IDENTITIES, |_| Change::SwitchKey { id, is_on: true };
    /// Disables an access key.
    disable_key(id): POST "/admin/key/{id}/off" => KeyChanged,
        IDENTITIES, |_| Change::SwitchKey { id, is_on: false };
    /// Deletes an access key.
    remove_key(id): POST "/admin/key/{id}/remove" => KeyChanged,
        IDENTITIES, |_| Change::RemoveKey { id };
    /// The restore tests of the node's region, and the last outage of each region.
    recovery_history(): GET "/admin/recovery/history" => RecoveryHistory,
        READ, |_| AdminCall::RecoveryHistory;
    /// The recovery objectives, and the limits that they set for the tables of the node's region.
    objectives(): GET "/admin/objectives" => Objectives,
        READ, |_| AdminCall::Objectives;
    /// Creates or replaces a recovery objective.
    set_objective(): POST "/admin/objectives/set", Objective => Empty,
        OPERATE, |request| AdminCall::SetObjective(Box::new(request.body()?));
    /// Creates an objective, or adds tables to the equal one of that name.
    extend_objective(): POST "/admin/objectives/extend", Objective => Empty,
        OPERATE, |request| AdminCall::ExtendObjective(Box::new(request.body()?));
    /// Removes a recovery objective.
    remove_objective(): POST "/admin/objectives/remove", RemoveObjectiveRequest => Empty,
        OPERATE, |request| AdminCall::RemoveObjective { name: request.body()?.name };
    /// The drills and outages that the cluster has recorded.
    runs(): GET "/admin/runs", RunsQuery => Runs,
        READ, |request| DrillCall::Runs(request.query()?);
    /// Records a drill or an outage.
    record_run(): POST "/admin/runs/record", Run => Empty,
        OPERATE, |request| DrillCall::Record(request.body()?);
    /// The newest measurement of each table for the loss of each region, and that of its newest drill.
    measurements(): GET "/admin/runs/measurements" => Measurements,
        READ, |_| DrillCall::Measurements;
    /// The drill that holds the cluster's lease.
    drill_lease(): GET "/admin/drill" => DrillLease,
        READ, |_| DrillCall::Lease;
    /// Gives a drill the lease, unless another has it.
    acquire_lease(): POST "/admin/drill/acquire", AcquireLeaseRequest => DrillLease,
        OPERATE, |request| DrillCall::Acquire(request.body()?);
    /// Renews the lease of a drill, and stores its journal.
    renew_lease(): POST "/admin/drill/renew", RenewLeaseRequest => DrillLease,
        OPERATE, |request| DrillCall::Renew(request.body()?);
    /// Ends the lease of a drill, or leaves the rest of its undo to the cluster.
    release_lease(): POST "/admin/drill/release", ReleaseLeaseRequest => DrillLease,
        OPERATE, |request| DrillCall::Release(request.body()?);
    /// Makes the node end the faults of a drill unless the call is repeated in time.
    lease_faults(): POST "/admin/faults/lease", FaultLease => NodeFaults,
        OPERATE, |request| FaultCall::Lease(request.body()?);
    /// The node's injected faults.
    faults(): GET "/admin/faults" => NodeFaults,
        READ, |_| FaultCall::List;
    /// The members of the cluster, also while the node is crashed.
    fault_members(): GET "/admin/faults/nodes" => Vec<Member>,
        READ, |_| FaultCall::Members;
    /// Injects a fault into the node.
    start_fault(): POST "/admin/faults/start", StartFault => NodeFaults,
        OPERATE, |request| FaultCall::Start(request.body()?);
    /// Ends one or all of the node's faults.
    stop_fault(): POST "/admin/faults/stop", StopFault => NodeFaults,
        OPERATE, |request| FaultCall::Stop(request.body()?);
    /// Stalls the node's client and peer connections, or ends that.
    set_blackhole(): POST "/admin/blackhole", BlackholeRequest => Blackhole,
        OPERATE, |request| Action::Blackhole { on: request.body()?.on };
    /// Sets the clock offset or the full disk of a playground's node.
    set_untimed_faults(): POST "/admin/fault", UntimedFaults => UntimedFaults,
        OPERATE, |request| {
            let UntimedFaults { clock_ahead_ms, disk_full } = request.body()?;
            AdminCall::Fault { clock_ahead_ms, disk_full }
        };
    /// Where a router sends traffic.
    router_status(): GET "/admin/router/status" => RouterStatus;
    /// The outcomes of the applications' requests for each table, as a router has counted them.
    router_traffic(): GET "/admin/router/traffic" => RouterTraffic;
    /// Lets a router return to a region that it has left.
    router_return(): POST "/admin/router/return", ReturnRequest => RouterStatus;
}

/// [`list_regions`] with only what the node knows without querying other nodes.
pub fn regions() -> Call<Regions> {
    list_regions(&RegionsQuery::default())
}
