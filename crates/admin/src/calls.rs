//! The routes of the admin API, each with the types of its request and its response.
//!
//! One table defines both the functions that build calls and the operations of the OpenAPI description.
//!
//! Tested below. The tests of `server::admin` check that nodes serve their routes.

use crate::body::{Body, Empty};
use crate::fault::{Member, NodeFaults, StartFault, StopFault};
use crate::notice::Notices;
use crate::types::*;
use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::marker::PhantomData;

/// Everything but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A request whose response has the type `R`.
pub struct Call<R> {
    pub request: RawCall,
    response: PhantomData<fn() -> R>,
}

impl<R> Call<R> {
    fn new(request: RawCall) -> Self {
        Call { request, response: PhantomData }
    }

    /// Has the node refuse a change to a region or a route unless this drill holds the lease.
    pub fn for_drill(mut self, drill: &str) -> Self {
        self.request.path += &format!("?drill={}", escaped(drill));
        self
    }

    /// Leaves the response as JSON, so that printing it keeps the fields of later releases.
    pub fn verbatim(self) -> Call<Value> {
        Call::new(self.request)
    }
}

/// A request as it is sent.
pub struct RawCall {
    pub method: Method,
    /// Includes the query.
    pub path: String,
    pub body: Option<Value>,
}

impl RawCall {
    fn new(method: Method, template: &str, segments: &[(&str, &str)]) -> Self {
        let path = segments.iter().fold(template.to_owned(), |path, (name, value)| {
            path.replace(&format!("{{{name}}}"), &escaped(value))
        });
        RawCall { method, path, body: None }
    }

    /// The parameters of a GET are its query.
    fn with(mut self, parameters: Value) -> Self {
        if self.method != Method::GET {
            return RawCall { body: Some(parameters), ..self };
        }
        let present =
            parameters.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        for (at, (name, value)) in present.enumerate() {
            let value = value.as_str().map_or_else(|| value.to_string(), escaped);
            self.path += &format!("{}{name}={value}", if at == 0 { '?' } else { '&' });
        }
        self
    }
}

fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

macro_rules! routes {
    ($(
        #[doc = $summary:literal]
        $name:ident($($segment:ident),*): $method:ident $path:literal $(, $request:ty)? => $response:ty;
    )+) => {
        $(
            #[doc = $summary]
            pub fn $name($($segment: &str,)* $(request: &$request)?) -> Call<$response> {
                let call = RawCall::new(Method::$method, $path, &[$((stringify!($segment), $segment)),*]);
                Call::new(call$(.with(<$request>::to_json(request)))?)
            }
        )+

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
    status(): GET "/admin/status" => ClusterStatus;
    /// The tables of the node's region.
    tables(): GET "/admin/tables" => Tables;
    /// The regions and their states.
    list_regions(): GET "/admin/regions", RegionsQuery => Regions;
    /// The lag of replication into the node's region.
    lag(): GET "/admin/lag" => Lags;
    /// What the node knows about the consequences of losing a region. It wakes no partition.
    readiness_evidence(): GET "/admin/readiness", ReadinessQuery => NodeEvidence;
    /// The node's background tasks.
    tasks(): GET "/admin/tasks" => Tasks;
    /// The latency of each table at the node, and its slow requests.
    top(): GET "/admin/top" => Top;
    /// The node's most accessed and most throttled keys of a table. An access key must be allowed to scan it.
    hot_keys(table): GET "/admin/hot-keys/{table}", HotKeysQuery => HotKeys;
    /// The configuration of the node or router, without secrets.
    config(): GET "/admin/config" => Value;
    /// The OpenAPI description of the node's release.
    openapi(): GET "/admin/openapi.json" => Value;
    /// The partitions of a table in the node's region.
    partitions(table): GET "/admin/partitions/{table}" => Partitions;
    /// The size and the request count of the node's replicas of a table.
    replicas(table): GET "/admin/replicas/{table}" => Replicas;
    /// The conflicts that the node's region has recorded for a table.
    conflicts(table): GET "/admin/conflicts/{table}" => Conflicts;
    /// The digests of the node's replicas of a table.
    digest(table): GET "/admin/digest/{table}", DigestQuery => Vec<Digest>;
    /// The digests of the node's replicas of a global index.
    index_digest(table, index): GET "/admin/digest/{table}/{index}", DigestQuery => Vec<Digest>;
    /// A page of the items in one of the node's replicas.
    dump(table): GET "/admin/dump/{table}", PageQuery => ItemPage;
    /// A page of index entries: derived from a partition of the table, or stored in one of the index.
    entries(table, index): GET "/admin/entries/{table}/{index}", PageQuery => EntryPage;
    /// Bootstraps the cluster from the nodes that have discovered each other.
    init_cluster(): POST "/admin/cluster/init", InitRequest => Bootstrapped;
    /// Raises the cluster to the highest feature level.
    finalize_upgrade(): POST "/admin/upgrade/finalize" => UpgradeFinalized;
    /// Adds a node that has contacted this one to their region.
    add_node(): POST "/admin/node/add", NodeRequest => NodeAdded;
    /// Starts moving every replica off a node.
    drain_node(): POST "/admin/node/drain", NodeRequest => NodeChanged;
    /// Removes a node permanently.
    remove_node(): POST "/admin/node/remove", RemoveNodeRequest => NodeChanged;
    /// Starts a node. Only the control listener of a playground accepts this.
    start_node(): POST "/admin/node/start", NodeRequest => NodeStarted;
    /// Moves a region's traffic away without losing a write, or aborts that.
    evacuate_region(region): POST "/admin/region/{region}/evacuate", EvacuateRequest => Evacuation;
    /// Marks a region Lost.
    fail_region(region): POST "/admin/region/{region}/fail", FailRequest => RegionFailed;
    /// Returns a region to service, and lists its stranded writes.
    fail_back_region(region): POST "/admin/region/{region}/restore", FailbackRequest => Failback;
    /// The stranded writes of a region that other regions have received, summarized by table.
    stranded_tables(region): GET "/admin/region/{region}/stranded", StrandedQuery => StrandedTables;
    /// Hands traffic over to an Active region, for a router that prefers it.
    hand_over(region): POST "/admin/region/{region}/handover", HandoverRequest => HandedOver;
    /// Adds or rebuilds a region from the nodes that have contacted this one.
    add_region(region): POST "/admin/region/{region}/add", AddRegionRequest => RegionAdded;
    /// Creates replicas of the node's tables in a region. Repeat it to follow the progress.
    fill_region(region): POST "/admin/region/{region}/fill", FillRequest => Fill;
    /// Makes a region a witness or a data region. Requires feature level 5.
    set_region_role(region): POST "/admin/region/{region}/role", RoleRequest => RoleSet;
    /// Removes a Lost region permanently.
    remove_region(region): POST "/admin/region/{region}/remove", RemoveRegionRequest => RegionRemoved;
    /// The long operations of the cluster and of the node's region, with their progress and outcome.
    operations(): GET "/admin/operations" => Operations;
    /// Cancels an operation. One on a node or a table must be cancelled in its region.
    cancel_operation(): POST "/admin/operations/cancel", CancelRequest => Operation;
    /// Stores a router's notices. Access keys cannot call this.
    post_notices(): POST "/admin/notices", Notices => Empty;
    /// Splits a partition, and returns when its children serve requests.
    split_partition(): POST "/admin/partition/split", SplitRequest => Split;
    /// Starts or follows the split of every partition of a table. Requires feature level 3.
    split_table(): POST "/admin/table/split", TableSplitRequest => TableSplit;
    /// The progress and results of the background comparisons of the node's region.
    comparisons(): GET "/admin/comparisons", ComparisonsQuery => Comparisons;
    /// Makes the comparisons of the node's region due now.
    start_comparisons(): POST "/admin/comparisons/start", StartComparisonsRequest => Empty;
    /// Overwrites a replica that differs with a copy of another.
    replace_replica(): POST "/admin/comparisons/replace", ReplaceReplicaRequest => ReplicaReplaced;
    /// Sets or removes the RPO limit of a global table.
    set_rpo_limit(): POST "/admin/table/set-rpo", SetRpoRequest => RpoLimitSet;
    /// Gives global tables a write region, or removes it, without losing an update.
    move_tables(): POST "/admin/table/move", MoveRequest => TablesMoved;
    /// Has routers send a percentage of the eventually consistent reads of global tables to a region.
    share_reads(): POST "/admin/table/share-reads", ShareReadsRequest => ReadsShared;
    /// Lets the partial replicas of a table serve that has lost its last complete one.
    promote_table(): POST "/admin/table/promote", PromoteRequest => Promoted;
    /// Accepts that the region's replica of a table has not inherited some settings.
    waive_settings(): POST "/admin/table/waive", WaiveRequest => Waived;
    /// Exchanges the names of two tables.
    swap_tables(): POST "/admin/table/swap", SwapRequest => Swapped;
    /// What a rewind would do. It changes nothing, and needs the same permissions.
    preview_rewind(): POST "/admin/rewinds/preview", RewindRequest => RewindPreview;
    /// Starts undoing the changes of a period in a table. Requires feature level 4.
    start_rewind(): POST "/admin/rewinds/start", RewindRequest => Rewind;
    /// A page of the items that a rewind leaves alone.
    left_items(): POST "/admin/rewinds/left", LeftItemsRequest => LeftItems;
    /// The progress or outcome of a rewind of the node's region.
    rewind(id): GET "/admin/rewind/{id}" => Rewind;
    /// Deletes a scratch table, or a table that is being restored.
    drop_table(): POST "/admin/table/drop", DropRequest => Dropped;
    /// The tables and backups in the object store, of all clusters and regions.
    archive(): GET "/admin/archive", ArchiveQuery => Archive;
    /// What the regions of a cluster last recorded in a vault about their tables and settings.
    vault_descriptions(): GET "/admin/recovery/descriptions", DescriptionsQuery => VaultDescriptions;
    /// The tables of the node's region, with the copies in vaults from which they were restored.
    recovered_tables(): GET "/admin/recovery/tables" => RecoveredTables;
    /// Makes a table strong that was restored from a vault. Repeat it to follow the progress. Requires feature level 4.
    recover_strong_table(): POST "/admin/recovery/strong", RecoverStrongRequest => StrongConversion;
    /// Gives a table a disabled Kinesis destination, or enables it. Requires feature level 4.
    recover_kinesis(): POST "/admin/recovery/kinesis", RecoverKinesisRequest => Empty;
    /// The user backups of the node's region, with their plans and copies.
    backups(): GET "/admin/backups" => Backups;
    /// Starts copying a backup to a vault.
    copy_backup(): POST "/admin/backups/copy", CopyBackupRequest => Backup;
    /// The backup plans of the cluster.
    backup_plans(): GET "/admin/backup-plans" => BackupPlans;
    /// What applying a plan would select and expire in the node's region. It changes nothing.
    preview_backup_plan(): POST "/admin/backup-plans/preview", BackupPlan => PlanPreview;
    /// Creates or changes a backup plan.
    apply_backup_plan(): POST "/admin/backup-plans/apply", ApplyPlanRequest => PlanChanged;
    /// Removes a backup plan. Its backups stay.
    remove_backup_plan(): POST "/admin/backup-plans/remove", RemovePlanRequest => PlanChanged;
    /// The triggers of the cluster. Their progress is a part of the status.
    triggers(): GET "/admin/triggers" => Triggers;
    /// Creates a trigger. Repeating the call changes nothing.
    create_trigger(): POST "/admin/triggers/create", CreateTriggerRequest => TriggerDescription;
    /// Changes, pauses or resumes a trigger, which keeps its position.
    update_trigger(): POST "/admin/triggers/update", UpdateTriggerRequest => TriggerDescription;
    /// Deletes a trigger and its position.
    delete_trigger(): POST "/admin/triggers/delete", DeleteTriggerRequest => TriggerDescription;
    /// Wraps the data keys of an archive with the newest master key.
    rewrap(): POST "/admin/rewrap", RewrapRequest => Rewrapped;
    /// Deletes a history or backup of a region that no longer exists. Requires feature level 4.
    delete_archived(): POST "/admin/archive/delete", DeleteArchivedRequest => Empty;
    /// Creates a table and starts filling it from an archive.
    restore(): POST "/admin/restore", RestoreRequest => RestoreStarted;
    /// Starts a restore, rebuild or verification that ends without its caller, or continues an equal one. Requires feature level 3.
    start_restore_job(): POST "/admin/restore-jobs/start", RestoreJobRequest => RestoreJob;
    /// The progress or outcome of a restore job.
    restore_job(): GET "/admin/restore-jobs", RestoreJobId => RestoreJob;
    /// Confirms that the outcome of a restore job was received, so that an equal request no longer reports it.
    acknowledge_restore_job(): POST "/admin/restore-jobs/acknowledge", RestoreJobId => RestoreJob;
    /// The progress of a restore.
    restore_progress(table): GET "/admin/restoring/{table}" => RestoreProgress;
    /// Compares an archived partition with a restored table and with the live table.
    compare(): POST "/admin/compare", CompareRequest => Comparison;
    /// All identities, without secrets.
    identities(): GET "/admin/identities" => Identities;
    /// Creates a user, group or role.
    add_holder(kind, name): POST "/admin/{kind}/{name}/add", PermissionsRequest => HolderChanged;
    /// Deletes a user, group or role.
    remove_holder(kind, name): POST "/admin/{kind}/{name}/remove" => HolderChanged;
    /// Replaces the admin permissions of a user, group or role.
    set_holder_permissions(kind, name): POST "/admin/{kind}/{name}/rights", PermissionsRequest => HolderChanged;
    /// Adds a user to a group.
    join_group(name): POST "/admin/group/{name}/join", MemberRequest => MembershipChanged;
    /// Removes a user from a group.
    leave_group(name): POST "/admin/group/{name}/leave", MemberRequest => MembershipChanged;
    /// Creates or replaces a policy.
    put_policy(name): POST "/admin/policy/{name}/put", PutPolicyRequest => PolicyChanged;
    /// Deletes a shared policy, or the inline policy of a holder.
    remove_policy(name): POST "/admin/policy/{name}/remove", HolderName => PolicyChanged;
    /// Attaches a shared policy.
    attach_policy(name): POST "/admin/policy/{name}/attach", HolderName => PolicyChanged;
    /// Detaches a shared policy.
    detach_policy(name): POST "/admin/policy/{name}/detach", HolderName => PolicyChanged;
    /// Creates an access key for a user or a role.
    add_key(): POST "/admin/key/add", AddKeyRequest => NewKey;
    /// Deletes all access keys after the loss of the cluster secret that encrypts them.
    reset_keys(): POST "/admin/key/reset" => KeysReset;
    /// Enables an access key.
    enable_key(id): POST "/admin/key/{id}/on" => KeyChanged;
    /// Disables an access key.
    disable_key(id): POST "/admin/key/{id}/off" => KeyChanged;
    /// Deletes an access key.
    remove_key(id): POST "/admin/key/{id}/remove" => KeyChanged;
    /// The restore tests of the node's region, and the last outage of each region.
    recovery_history(): GET "/admin/recovery/history" => RecoveryHistory;
    /// The recovery objectives, and the limits that they set for the tables of the node's region.
    objectives(): GET "/admin/objectives" => Objectives;
    /// Creates or replaces a recovery objective. Requires feature level 4.
    set_objective(): POST "/admin/objectives/set", Objective => Empty;
    /// Removes a recovery objective.
    remove_objective(): POST "/admin/objectives/remove", RemoveObjectiveRequest => Empty;
    /// The drills and outages that the cluster has recorded.
    runs(): GET "/admin/runs", RunsQuery => Runs;
    /// Records a drill or an outage. Requires feature level 4.
    record_run(): POST "/admin/runs/record", Run => Empty;
    /// The newest measurement of each table for the loss of each region.
    measurements(): GET "/admin/runs/measurements" => Measurements;
    /// The drill that holds the cluster's lease.
    drill_lease(): GET "/admin/drill" => DrillLease;
    /// Gives a drill the lease, unless another has it. Requires feature level 4.
    acquire_lease(): POST "/admin/drill/acquire", AcquireLeaseRequest => DrillLease;
    /// Renews the lease of a drill, and stores its journal.
    renew_lease(): POST "/admin/drill/renew", RenewLeaseRequest => DrillLease;
    /// Ends the lease of a drill, or leaves the rest of its undo to the cluster.
    release_lease(): POST "/admin/drill/release", ReleaseLeaseRequest => DrillLease;
    /// Makes the node end the faults of a drill unless the call is repeated in time.
    lease_faults(): POST "/admin/faults/lease", FaultLease => NodeFaults;
    /// The node's injected faults.
    faults(): GET "/admin/faults" => NodeFaults;
    /// The members of the cluster, also while the node is crashed.
    fault_members(): GET "/admin/faults/nodes" => Vec<Member>;
    /// Injects a fault into the node.
    start_fault(): POST "/admin/faults/start", StartFault => NodeFaults;
    /// Ends one or all of the node's faults.
    stop_fault(): POST "/admin/faults/stop", StopFault => NodeFaults;
    /// Stalls the node's client and peer connections, or ends that.
    set_blackhole(): POST "/admin/blackhole", BlackholeRequest => Blackhole;
    /// Sets the clock offset or the full disk of a playground's node.
    set_untimed_faults(): POST "/admin/fault", UntimedFaults => UntimedFaults;
    /// Where a router sends traffic.
    router_status(): GET "/admin/router/status" => RouterStatus;
    /// Lets a router return to a region that it has left.
    router_return(): POST "/admin/router/return", ReturnRequest => RouterStatus;
}

/// [`list_regions`] with only what the node knows without asking others.
pub fn regions() -> Call<Regions> {
    list_regions(&RegionsQuery::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_and_queries_are_escaped() {
        let query = PageQuery { partition: 7, after: Some("a+/=&b".to_owned()) };
        assert_eq!(
            entries("{index}", "a.b-c_d/é", &query).request.path,
            "/admin/entries/%7Bindex%7D/a.b-c_d%2F%C3%A9?partition=7&after=a%2B%2F%3D%26b"
        );
        assert_eq!(digest("t", &DigestQuery::default()).request.path, "/admin/digest/t");
        assert_eq!(regions().request.path, "/admin/regions");
    }
}
