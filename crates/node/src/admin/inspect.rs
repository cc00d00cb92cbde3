//! Inspection calls for operators: status, tables, digests and dumps.

use super::rpo_limit::enforced_limits;
use crate::admin::operations::incomplete_regions;
use crate::admin::partitions::describe_partition;
use crate::admin::partitions::has_majority;
use crate::node::Node;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{
    ArchiveFailure, ClusterStatus, Consistency, Digest, ExhaustedListener, GroupStatus,
    IdentitiesStatus, IndexDifference, ItemPage, NodeState, NodeStatus, PartitionStatus,
    RegionState, RegionSummary, ReplicaState, ReplicaUsage, Replicas, Table, TableReplica,
    TableState, Tables, TaskFinding, TrimmedStream, VersionedItem,
};
use meridian_base::{GroupId, hex};
use meridian_comparison::reports;
use meridian_partition::indexes::index;
use meridian_partition::{layout, record, replica};
use meridian_raft::Group;
use meridian_replica::health::observe::{RegionObservation, Scope, observe_region};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::partition_machine::Access;
use meridian_runtime as rt;
use meridian_storage::{Control, Range, View};
use serde_json::Value;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A connected node counts as alive if its last message is no older than this.
const ALIVE_MS_MAX: u64 = 2_000;
/// The most items in a page of a dump.
const DUMP_ITEMS: usize = 1_000;
/// A page of a dump ends once its stored items reach this size. Their JSON can be many times larger, and clients limit
/// the size of a response.
const DUMP_BYTES: usize = 2 << 20;

pub(super) fn read_error(error: impl ToString) -> AdminError {
    AdminError::Unavailable(error.to_string())
}

/// Call this after opening a view, because the items of a sealed parent belong to its children and may have changed.
pub(super) fn ensure_unsealed(hosted: &HostedPartition) -> Result<(), AdminError> {
    if hosted.replica.access() == Access::Disowned {
        return Err(read_error(format!("partition {} is being split", hosted.spec.partition)));
    }
    Ok(())
}

/// The cluster, this region's groups and nodes, as this node knows them.
pub async fn status(node: &Node) -> ClusterStatus {
    let global = node.context.control.global_state();
    let state = node.context.control.region_state();
    let (
        RegionObservation {
            groups: observed,
            held_back,
            wrong_clocks,
            trimmed_streams,
            archive_failures,
            disk_faults,
            task_failures,
            exhausted_resources,
            ..
        },
        versions,
        compared,
        triggers,
    ) = tokio::join!(
        observe_region(&node.context, &Scope::All),
        node.upgrade.versions(&global),
        reports::for_status(&node.comparator),
        meridian_delivery::progress::region_progress(&node.context)
    );
    let nodes = global
        .nodes()
        .iter()
        .map(|(id, known)| {
            let last_contact = node.context.peers.link(*id).silent;
            let last_contact =
                last_contact.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
            let silent = if *id == node.context.id() { Some(0) } else { last_contact };
            let version = versions.get(id).and_then(Option::as_ref);
            NodeStatus {
                id: id.0,
                region: known.region.clone(),
                zone: known.zone.clone(),
                state: NodeState::from(known.state),
                incarnation: known.incarnation(),
                version: version.map(|known| known.version.clone()),
                feature_level_max: version.map(|known| known.feature_level_max.0),
                alive: node.context.is_alive(*id) && silent.is_some_and(|ms| ms <= ALIVE_MS_MAX),
                silent_ms: silent,
                short_of_disk: held_back.contains(id) && !wrong_clocks.contains(id),
                wrong_clock: wrong_clocks.contains(id),
                client: known.addresses.client.clone(),
                admin: known.addresses.admin.clone(),
            }
        })
        .collect();
    let partitions = state.partitions().values().map(|record| {
        let table = state.table_by_id(record.table).map(|table| table.name.clone());
        let report = observed.get(&GroupId::Partition(record.id));
        let applied = node.context.hosting.applied(GroupId::Partition(record.id));
        let observed = report.map(|(_, report)| report);
        PartitionStatus {
            info: describe_partition(node, record, observed),
            table,
            epoch: record.epoch,
            applied: applied.map(|index| index.0),
            asleep: node.context.hosting.sleeping_partition(record.id).is_some(),
            loading: node
                .context
                .catalog()
                .table_by_id(record.table)
                .is_some_and(|it| it.is_loading(record)),
            has_majority: has_majority(node, record, observed),
        }
    });
    let (partitions, unrouted) = partitions.partition(|partition| partition.info.is_routed());
    let leader = |group: Option<Group>| group.and_then(|g| g.leader()).map(|n| n.0);
    let own = node.context.hosting.group(GroupId::Region);
    let regions = global
        .regions()
        .iter()
        .map(|(name, region)| RegionSummary {
            name: name.clone(),
            state: RegionState::from(&region.status),
            epoch: region.epoch,
        })
        .collect();
    let trimmed = trimmed_streams.iter().filter_map(|id| state.table_by_id(*id));
    let trimmed = trimmed.map(|table| TrimmedStream {
        region: node.context.options.region.clone(),
        table: table.name.clone(),
    });
    let archive_failures = archive_failures.into_iter().map(|(id, error)| ArchiveFailure {
        region: node.context.options.region.clone(),
        node: id.0,
        error,
    });
    let task_findings = task_failures.into_iter().map(|(id, failure)| TaskFinding {
        region: node.context.options.region.clone(),
        node: id.0,
        task: failure.task,
        error: failure.error,
        is_panic: failure.is_panic,
    });
    let exhausted = exhausted_resources.into_iter().map(|(id, resource)| ExhaustedListener {
        region: node.context.options.region.clone(),
        node: id.0,
        resource,
    });
    let outage = super::readiness::outage(node);
    ClusterStatus {
        unavailable_tables: outage.tables,
        stopped_plans: outage.plans,
        currency: Vec::from_iter(super::health::currency(node)),
        backups: meridian_backup::plans::protection::list(&node.context),
        backup_plans: meridian_backup::plans::checks::list(&node.plans),
        archive_failures: archive_failures.collect(),
        disk_findings: super::health::disk_findings(node, disk_faults),
        task_findings: task_findings.collect(),
        exhausted_listeners: exhausted.collect(),
        triggers: [triggers, outage.triggers].concat(),
        incomplete_regions: incomplete_regions(node),
        stalled_operations: super::operations::stalled_operations(node),
        cluster_id: global.cluster().map(|cluster| cluster.id.clone()),
        cluster_created_ms: global.cluster().map(|cluster| cluster.created_ms),
        feature_level: global.feature_level().0,
        keeps_old_backups: global.is_supported() && global.keeps_old_backups(),
        node: node.context.id().0,
        region: node.context.options.region.clone(),
        ready: node.readiness.ready().err(),
        groups: vec![
            GroupStatus {
                group: "global".to_owned(),
                region: None,
                leader: leader(node.context.hosting.global()),
            },
            GroupStatus {
                group: "region".to_owned(),
                region: Some(node.context.options.region.clone()),
                leader: leader(own),
            },
        ],
        regions,
        nodes,
        health: node.context.performance.regions().into_iter().map(Into::into).collect(),
        partitions,
        unrouted_partitions: unrouted,
        rpo_limits: enforced_limits(&state),
        table_findings: super::table_findings::list(node, &global, &state),
        trimmed_streams: trimmed.collect(),
        differing_replicas: compared.differing_replicas,
        differing_items: compared.differing_items,
        identities: Vec::from_iter(identities_status(node)),
    }
}

fn identities_status(node: &Node) -> Option<IdentitiesStatus> {
    let is_used = !node.context.control.global_state().identities().is_unused();
    is_used.then(|| IdentitiesStatus {
        region: node.context.options.region.clone(),
        node: node.context.id().0,
        age_ms: node
            .identities
            .keys
            .age()
            .map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
        problem: node.identities.keys.problem(),
        accepts_replays: node.identities.accepts_replays(),
    })
}

/// The tables of this region.
pub(crate) async fn list_tables(node: &Node) -> Tables {
    let state = node.context.control.region_state();
    let tables = state
        .tables()
        .values()
        .filter(|table| table.restore_test().is_none())
        .map(|table| {
            let replicas = table.global.as_ref().map(|global| {
                let regions = global.replicas.iter();
                regions
                    .map(|(r, s)| TableReplica {
                        region: r.clone(),
                        status: ReplicaState::from(*s),
                    })
                    .collect()
            });
            let replicas = replicas.unwrap_or_default();
            let witness = table.strong().and_then(|strong| strong.witness.as_ref());
            Table {
                name: table.name.clone(),
                id: table.id.0,
                status: TableState::from(table.status),
                partitions: table.partitions.iter().map(|p| p.0).collect(),
                replicas,
                rpo_limit_ms: table.rpo_limit().map(|limit| limit.ms()),
                consistency: if table.strong().is_some() {
                    Consistency::Strong
                } else {
                    Consistency::Eventual
                },
                witness: witness.map(|witness| witness.region.clone()),
                is_witness: table.is_witness(),
                is_changing_regions: table.is_changing_regions(),
            }
        })
        .collect();
    Tables { region: node.context.options.region.clone(), tables }
}

/// The size of this node's replicas of a table, and the number of requests that each has served since it was opened.
/// This wakes no partition.
pub(crate) fn list_replicas(node: &Node, table: &str) -> Result<Replicas, AdminError> {
    let catalog = node.context.catalog();
    let unknown = || AdminError::table_not_found(table);
    let replicas = catalog.table(table).ok_or_else(unknown)?.partitions.iter().filter_map(|id| {
        let (items, bytes) = *node.context.hosting.contents(*id)?.sizes.first()?;
        let open = node.context.hosting.partition(*id);
        let requests = open.map_or(0, |open| open.uses.load(Ordering::Relaxed));
        Some(ReplicaUsage { partition: id.0, items, bytes, requests })
    });
    Ok(Replicas { node: node.context.id().0, replicas: replicas.collect() })
}

async fn hosted_replicas(
    node: &Node,
    table: &str,
    partition: Option<u64>,
) -> Result<Vec<Arc<HostedPartition>>, AdminError> {
    let catalog = node.context.catalog();
    let Some(record) = catalog.table(table) else {
        return Err(AdminError::table_not_found(table));
    };
    let wanted = |id: &u64| partition.is_none_or(|only| only == *id);
    let ids = record.partitions.iter().filter(|id| wanted(&id.0));
    let opened = ids.map(|id| node.context.hosting.wake(*id));
    Ok(join_all(opened).await.into_iter().flatten().collect())
}

/// One digest for each replica of the table that this node holds.
pub async fn digests(
    node: &Node,
    table: &str,
    partition: Option<u64>,
) -> Result<Vec<Digest>, AdminError> {
    let hosted = hosted_replicas(node, table, partition).await?;
    let mut digests = Vec::new();
    for hosted in &hosted {
        digests.push(rt::long_work::run(|| digest(node, hosted)).await?);
    }
    Ok(digests)
}

fn digest(node: &Node, hosted: &HostedPartition) -> Result<Digest, AdminError> {
    // Read the header from the view, so that it matches the view's items.
    let view = hosted.engine.view().map_err(read_error)?;
    ensure_unsealed(hosted)?;
    let key = layout::header_key(hosted.spec.partition);
    let header = view.get(&key).map_err(read_error)?;
    let header = header.map(|bytes| meridian_partition::Header::decode(&bytes));
    let header = header.transpose().map_err(read_error)?.unwrap_or_default();
    let hash = replica::state_hash(view.as_ref(), &hosted.spec).map_err(read_error)?;
    let indexes = index::differences(view.as_ref(), &hosted.spec).map_err(read_error)?;
    let indexes = indexes.into_iter().map(|difference| IndexDifference {
        index: difference.index,
        missing: difference.missing,
        stale: difference.stale,
    });
    Ok(Digest {
        partition: hosted.spec.partition.0,
        node: node.context.id().0,
        applied: header.applied.map_or(0, |at| at.index.0),
        hash: format!("{hash:016x}"),
        items: header.items,
        index_differences: indexes.collect(),
    })
}

/// A page of the items of a replica, with their versions.
pub(crate) async fn dump(
    node: &Node,
    table: &str,
    partition: u64,
    after: Option<&str>,
) -> Result<ItemPage, AdminError> {
    let hosted = hosted_replicas(node, table, Some(partition)).await?;
    let Some(hosted) = hosted.first() else {
        return Err(AdminError::NotFound(format!(
            "no replica of partition {partition} on this node"
        )));
    };
    let invalid_position =
        || AdminError::Invalid("`after` must be the `next` value of the previous page".into());
    let after = after.map(|text| hex::decode(text).ok_or_else(invalid_position)).transpose()?;
    let view = hosted.engine.view().map_err(read_error)?;
    ensure_unsealed(hosted)?;
    let (items, next) = rt::long_work::run(move || dump_page(view.as_ref(), hosted, after)).await?;
    Ok(ItemPage { partition, node: node.context.id().0, items, next })
}

fn dump_page(
    view: &dyn View,
    hosted: &HostedPartition,
    after: Option<Vec<u8>>,
) -> Result<(Vec<VersionedItem>, Option<String>), AdminError> {
    let spec = &hosted.spec;
    let mut range: Range = layout::items(spec.table, &spec.range);
    if let Some(key) = after {
        range.start = Bound::Excluded(layout::item_key(spec.table, &key));
    }
    let mut items = Vec::new();
    let mut next = None;
    let mut damage = None;
    let mut bytes = 0;
    let scanned = view.scan(range, &mut |key, value| {
        bytes += value.len();
        let encoded = layout::encoded_key_of(key);
        match entry(hosted, encoded, value) {
            Ok(entry) => items.push(entry),
            Err(error) => {
                damage = Some(error);
                return Control::Break(());
            }
        }
        if items.len() < DUMP_ITEMS && bytes < DUMP_BYTES {
            return Control::Continue(());
        }
        next = Some(hex::encode(encoded));
        Control::Break(())
    });
    scanned.map_err(read_error)?;
    damage.map_or(Ok((items, next)), Err)
}

fn entry(hosted: &HostedPartition, key: &[u8], value: &[u8]) -> Result<VersionedItem, AdminError> {
    let state = record::decode_item_record(value).map_err(read_error)?;
    let item = record::decode_image(&state.image.unwrap_or_default()).map_err(read_error)?;
    let schema = &hosted.spec.schema;
    let key = schema.decode_key(key).map_err(read_error)?.to_item(schema);
    let text = |item| {
        let mut out = Vec::new();
        meridian_wire::write_item(&mut out, item);
        serde_json::from_slice::<Value>(&out).map_err(read_error)
    };
    Ok(VersionedItem { key: text(&key)?, item: text(&item)?, version: state.version.to_string() })
}
