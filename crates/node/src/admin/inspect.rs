//! Inspection calls for operators: status, tables, digests and dumps.

use super::names;
use super::partitions::by_routing;
use super::rpo_limit::limits_json;
use crate::node::Node;
use futures_util::future::join_all;
use meridian_api::admin::AdminError;
use meridian_base::{GroupId, hex};
use meridian_partition::indexes::index;
use meridian_partition::{layout, record, replica};
use meridian_raft::Group;
use meridian_raft::rt;
use meridian_replica::health::observe::{Scope, Seen, observe_region};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::partition_machine::Access;
use meridian_storage::{Control, Range, View};
use serde_json::{Value, json};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A node that is connected and was heard within this time is alive, ms.
const ALIVE_MS_MAX: u64 = 2_000;
/// Items of one page of a dump.
const DUMP_ITEMS: usize = 1_000;

pub(super) fn broken(error: impl ToString) -> AdminError {
    AdminError::Unavailable(error.to_string())
}

/// To be called after opening a view: the items of a sealed parent belong to its children, and may have changed.
pub(super) fn ensure_unsealed(hosted: &HostedPartition) -> Result<(), AdminError> {
    if hosted.replica.access() == Access::Disowned {
        return Err(broken(format!("partition {} is being split", hosted.spec.partition)));
    }
    Ok(())
}

impl Node {
    /// The cluster, this region's groups and nodes, as this node knows them.
    pub(crate) async fn status_json(&self) -> Value {
        let (global, state) = (self.control.global_state(), self.control.region_state());
        let (Seen { groups: observed, held_back, wrong_clocks, trimmed_streams, .. }, versions) =
            tokio::join!(observe_region(self, &Scope::All), self.versions(&global));
        let nodes: Vec<Value> = global
            .nodes()
            .iter()
            .map(|(id, known)| {
                let heard = self.peers.link(*id).silent;
                let heard = heard.map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX));
                let silent = if *id == self.id() { Some(0) } else { heard };
                let version = versions.get(id).and_then(Option::as_ref);
                json!({
                    "id": id.0,
                    "region": known.region,
                    "zone": known.zone,
                    "state": names::node_state(known.state),
                    "incarnation": known.incarnation(),
                    "version": version.map(|known| &known.version),
                    "feature_level_max": version.map(|known| known.feature_level_max),
                    "alive": self.answers(*id) && silent.is_some_and(|ms| ms <= ALIVE_MS_MAX),
                    "silent_ms": silent,
                    "short_of_disk": held_back.contains(id) && !wrong_clocks.contains(id),
                    "wrong_clock": wrong_clocks.contains(id),
                    "client": known.addresses.client,
                    "admin": known.addresses.admin,
                })
            })
            .collect();
        let partitions = state.partitions().values().map(|record| {
            let table = state.table_by_id(record.table).map(|table| table.name.clone());
            let said = observed.get(&GroupId::Partition(record.id));
            let applied = self.hosting.applied(GroupId::Partition(record.id));
            let mut row = self.partition_json(record, said.map(|(_, said)| said));
            row["table"] = json!(table);
            row["epoch"] = json!(record.epoch);
            row["applied"] = json!(applied.map(|index| index.0));
            row["asleep"] = json!(self.hosting.sleeping_partition(record.id).is_some());
            row["has_majority"] = json!(self.has_majority(record, said.map(|(_, said)| said)));
            row
        });
        let (partitions, unrouted) = by_routing(partitions);
        let leader = |group: Option<Group>| group.and_then(|g| g.leader()).map(|n| n.0);
        let own = self.hosting.group(GroupId::Region);
        let regions: Vec<Value> = global
            .regions()
            .iter()
            .map(|(name, region)| {
                json!({"name": name, "state": region.status.name(), "epoch": region.epoch})
            })
            .collect();
        let mut status = json!({
            "cluster_id": global.cluster().map(|cluster| cluster.id.clone()),
            "feature_level": global.feature_level(),
            "node": self.id().0,
            "region": self.options.region,
            "ready": self.ready().err(),
            "groups": [
                {"group": "global", "leader": leader(self.hosting.global())},
                {"group": "region", "region": self.options.region, "leader": leader(own)},
            ],
            "regions": regions,
            "nodes": nodes,
            "health": self.performance.regions(),
            "partitions": partitions,
            "unrouted_partitions": unrouted,
        });
        let rpo_limits = limits_json(&state);
        if !rpo_limits.is_empty() {
            status["rpo_limits"] = rpo_limits.into();
        }
        if !trimmed_streams.is_empty() {
            let tables = trimmed_streams.iter().filter_map(|id| state.table_by_id(*id));
            let entry = |name| json!({"region": self.options.region, "table": name});
            status["trimmed_streams"] = tables.map(|table| entry(&table.name)).collect();
        }
        if !global.identities().is_unused() {
            let age = self.identities.age().map(|age| age.as_millis());
            status["identities"] = json!([{
                "region": self.options.region,
                "node": self.id().0,
                "age_ms": age.map(|ms| u64::try_from(ms).unwrap_or(u64::MAX)),
                "problem": self.identities.problem(),
            }]);
        }
        status
    }

    /// The tables of this region.
    pub(crate) async fn tables_json(&self) -> Value {
        let state = self.control.region_state();
        let tables: Vec<Value> = state
            .tables()
            .values()
            .map(|table| {
                let replicas = table.global.as_ref().map(|global| {
                    let named = global.replicas.iter();
                    named
                        .map(|(r, s)| json!({"region": r, "status": names::replica_status(*s)}))
                        .collect()
                });
                let replicas: Vec<Value> = replicas.unwrap_or_default();
                let witness = table.strong().and_then(|strong| strong.witness.as_ref());
                let mut row = json!({
                    "name": table.name,
                    "id": table.id.0,
                    "status": names::table_status(table.status),
                    "partitions": table.partitions.iter().map(|p| p.0).collect::<Vec<_>>(),
                    "replicas": replicas,
                    "rpo_limit_ms": table.rpo_limit().map(|limit| limit.ms()),
                    "consistency": if table.strong().is_some() { "strong" } else { "eventual" },
                    "witness": witness.map(|witness| &witness.region),
                });
                if table.is_witness() {
                    row["is_witness"] = true.into();
                }
                row
            })
            .collect();
        json!({"region": self.options.region, "tables": tables})
    }

    /// The size of this node's replicas of a table, and the requests that each has had since it was opened. This wakes
    /// no partition.
    pub(crate) fn replicas_json(&self, table: &str) -> Result<Value, AdminError> {
        let catalog = self.catalog();
        let unknown = || AdminError::NotFound(format!("there is no table {table}"));
        let replicas = catalog.table(table).ok_or_else(unknown)?.partitions.iter().filter_map(|id| {
            let (items, bytes) = *self.hosting.contents(*id)?.sizes.first()?;
            let open = self.hosting.partition(*id);
            let requests = open.map_or(0, |open| open.uses.load(Ordering::Relaxed));
            Some(json!({"partition": id.0, "items": items, "bytes": bytes, "requests": requests}))
        });
        Ok(json!({"node": self.id().0, "replicas": replicas.collect::<Vec<_>>()}))
    }

    async fn hosted_of(
        &self,
        table: &str,
        partition: Option<u64>,
    ) -> Result<Vec<Arc<HostedPartition>>, AdminError> {
        let catalog = self.catalog();
        let Some(record) = catalog.table(table) else {
            return Err(AdminError::NotFound(format!("there is no table {table}")));
        };
        let wanted = |id: &u64| partition.is_none_or(|only| only == *id);
        let ids = record.partitions.iter().filter(|id| wanted(&id.0));
        let opened = ids.map(|id| self.hosting.wake(*id));
        Ok(join_all(opened).await.into_iter().flatten().collect())
    }

    /// One digest for each replica of the table that this node holds.
    pub(crate) async fn digest_json(
        &self,
        table: &str,
        partition: Option<u64>,
    ) -> Result<Value, AdminError> {
        let hosted = self.hosted_of(table, partition).await?;
        let mut digests = Vec::new();
        for hosted in &hosted {
            digests.push(rt::long_work::run(|| self.digest(hosted)).await?);
        }
        Ok(Value::Array(digests))
    }

    fn digest(&self, hosted: &HostedPartition) -> Result<Value, AdminError> {
        // The header that goes with the view is the one in the view.
        let view = hosted.engine.view().map_err(broken)?;
        ensure_unsealed(hosted)?;
        let key = layout::header_key(hosted.spec.partition);
        let header = view.get(&key).map_err(broken)?;
        let header = header.map(|bytes| meridian_partition::Header::decode(&bytes));
        let header = header.transpose().map_err(broken)?.unwrap_or_default();
        let hash = replica::state_hash(view.as_ref(), &hosted.spec).map_err(broken)?;
        let indexes = index::differences(view.as_ref(), &hosted.spec).map_err(broken)?;
        let indexes = indexes
            .into_iter()
            .map(|one| json!({"index": one.index, "missing": one.missing, "stale": one.stale}));
        Ok(json!({
            "partition": hosted.spec.partition.0,
            "node": self.id().0,
            "applied": header.applied.map_or(0, |at| at.index.0),
            "hash": format!("{hash:016x}"),
            "items": header.items,
            "index_differences": indexes.collect::<Vec<_>>(),
        }))
    }

    /// A page of the items of a replica, with their versions.
    pub(crate) async fn dump_json(
        &self,
        table: &str,
        partition: u64,
        after: Option<&str>,
    ) -> Result<Value, AdminError> {
        let hosted = self.hosted_of(table, Some(partition)).await?;
        let Some(hosted) = hosted.first() else {
            return Err(AdminError::NotFound(format!("no replica of partition {partition} here")));
        };
        let bad = || AdminError::Invalid("after must be what the last page named as next".into());
        let after = after.map(|text| hex::decode(text).ok_or_else(bad)).transpose()?;
        let view = hosted.engine.view().map_err(broken)?;
        ensure_unsealed(hosted)?;
        let (items, next) =
            rt::long_work::run(move || dump_page(view.as_ref(), hosted, after)).await?;
        Ok(json!({"partition": partition, "node": self.id().0, "items": items, "next": next}))
    }
}

fn dump_page(
    view: &dyn View,
    hosted: &HostedPartition,
    after: Option<Vec<u8>>,
) -> Result<(Vec<Value>, Option<String>), AdminError> {
    let spec = &hosted.spec;
    let mut range: Range = layout::items(spec.table, &spec.range);
    if let Some(key) = after {
        range.start = Bound::Excluded(layout::item_key(spec.table, &key));
    }
    let (mut items, mut next, mut damage) = (Vec::new(), None, None);
    let scanned = view.scan(range, &mut |key, value| {
        let encoded = layout::encoded_of(key);
        match entry(hosted, encoded, value) {
            Ok(entry) => items.push(entry),
            Err(error) => {
                damage = Some(error);
                return Control::Break(());
            }
        }
        if items.len() < DUMP_ITEMS {
            return Control::Continue(());
        }
        next = Some(hex::encode(encoded));
        Control::Break(())
    });
    scanned.map_err(broken)?;
    damage.map_or(Ok((items, next)), Err)
}

fn entry(hosted: &HostedPartition, key: &[u8], value: &[u8]) -> Result<Value, AdminError> {
    let state = record::decode_item_record(value).map_err(broken)?;
    let item = record::item_of(&state.image.unwrap_or_default()).map_err(broken)?;
    let schema = &hosted.spec.schema;
    let key = schema.decode_key(key).map_err(broken)?.to_item(schema);
    let text = |item| {
        let mut out = Vec::new();
        meridian_wire::write_item(&mut out, item);
        serde_json::from_slice::<Value>(&out).map_err(broken)
    };
    Ok(json!({"key": text(&key)?, "item": text(&item)?, "version": state.version.to_string()}))
}
