//! The replicas of a table as the local region describes them, which are those in other regions.
//!
//! Tested by `regions/replicas.txt` and `api_tests/tables/replicas.rs`.

use meridian_control::region::TableRecord;
use meridian_control::table::{
    GLOBAL_TABLE_VERSION, GlobalSnapshot, OnDemandMaximum, ReplicaStatus, TableDefinition,
    TableStatus, Throughput,
};
use meridian_wire::json::{Array, Object};

use crate::request::context::RequestContext;
use crate::tables::describe::{class_name, encryption_key, write_warm};

/// `GlobalTableSettingsReplicationMode` of a table with replicas in one account (AWS: the default).
const REPLICATION_MODE: &str = "ENABLED_WITH_OVERRIDES";

/// Writes the replicas in other regions. If there are none, writes nothing, unless the table is strong or is getting
/// its first replica.
pub fn write(object: &mut Object<'_>, context: &RequestContext, table: &TableRecord) {
    let Some(global) = &table.global else { return };
    let is_other = |region: &String| *region != context.region;
    let others: Vec<_> = global.replicas.iter().filter(|(region, _)| is_other(region)).collect();
    if others.is_empty() && !global.replicas.is_empty() && global.strong.is_none() {
        return;
    }
    if !others.is_empty() {
        object.text("GlobalTableSettingsReplicationMode", REPLICATION_MODE);
    }
    object.text("GlobalTableVersion", GLOBAL_TABLE_VERSION);
    if let Some(strong) = &global.strong {
        // Like the replicas, the witness is not yet in the response to the request that adds it.
        if let Some(witness) = strong.witness.as_ref().filter(|_| !global.replicas.is_empty()) {
            let mut list = Array::open(object.key("GlobalTableWitnesses"));
            let mut entry = Object::open(list.element());
            entry.text("RegionName", &witness.region);
            entry.text("WitnessStatus", replica_status_name(witness.status));
            entry.close();
            list.close();
        }
        object.text("MultiRegionConsistency", "STRONG");
    }
    let mut list = Array::open(object.key("Replicas"));
    let local = table.definition.in_region(&context.region);
    for (region, status) in others {
        replica(list.element(), &table.definition, &local, region, *status);
    }
    list.close();
}

fn replica(
    out: &mut Vec<u8>,
    definition: &TableDefinition,
    local: &TableDefinition,
    region: &str,
    status: ReplicaStatus,
) {
    let remote = definition.in_region(region);
    let mut entry = Object::open(out);
    replica_reads(&mut entry, &remote, local);
    entry.text("GlobalTableSettingsReplicationMode", REPLICATION_MODE);
    if let Some(encryption) = &remote.encryption {
        entry.text("KMSMasterKeyId", &encryption_key(region, encryption.key.as_deref()));
    }
    entry.text("RegionName", region).text("ReplicaStatus", replica_status_name(status));
    if let Some(class) = definition.overrides.get(region).and_then(|own| own.class) {
        let mut summary = Object::open(entry.key("ReplicaTableClassSummary"));
        summary.text("TableClass", class_name(class));
        summary.close();
    }
    write_warm(
        &mut entry,
        definition.warm,
        definition.billing,
        definition.throughput,
        TableStatus::Active,
        true,
    );
    entry.close();
}

/// Writes the read capacity in which a replica and each of its indexes differ from the local table. If the local region
/// has overrides, the other replicas therefore appear to have them.
fn replica_reads(object: &mut Object<'_>, remote: &TableDefinition, local: &TableDefinition) {
    if remote.global_secondary_indexes().next().is_some() {
        let mut list = Array::open(object.key("GlobalSecondaryIndexes"));
        for (remote, local) in
            remote.global_secondary_indexes().zip(local.global_secondary_indexes())
        {
            let mut entry = Object::open(list.element());
            entry.text("IndexName", &remote.index.name);
            read_override(
                &mut entry,
                remote.throughput,
                local.throughput,
                remote.on_demand,
                local.on_demand,
            );
            entry.close();
        }
        list.close();
    }
    read_override(object, remote.throughput, local.throughput, remote.on_demand, local.on_demand);
}

fn read_override(
    object: &mut Object<'_>,
    replica_throughput: Option<Throughput>,
    local_throughput: Option<Throughput>,
    replica_on_demand: OnDemandMaximum,
    local_on_demand: OnDemandMaximum,
) {
    let read = |units: Option<Throughput>| units.map(|units| units.read_units);
    for (structure, member, remote, local) in [
        (
            "OnDemandThroughputOverride",
            "MaxReadRequestUnits",
            replica_on_demand.read_units,
            local_on_demand.read_units,
        ),
        (
            "ProvisionedThroughputOverride",
            "ReadCapacityUnits",
            read(replica_throughput),
            read(local_throughput),
        ),
    ] {
        if let Some(units) = remote.filter(|_| remote != local) {
            let mut json = Object::open(object.key(structure));
            json.number(member, units);
            json.close();
        }
    }
}

/// The status of a replica. The local replica's status is derived from the table, which is more current.
pub fn replica_status(
    context: &RequestContext,
    table: &TableRecord,
    region: &str,
    known: ReplicaStatus,
) -> ReplicaStatus {
    if region != context.region {
        return known;
    }
    match table.status {
        TableStatus::Creating => ReplicaStatus::Creating,
        TableStatus::Active | TableStatus::Updating => ReplicaStatus::Active,
        TableStatus::Deleting => ReplicaStatus::Deleting,
    }
}

/// A table is CREATING in a region whose replica is being backfilled, and UPDATING in the other regions. A client that
/// waits for ACTIVE therefore finds all items in every replica.
pub fn table_status(context: &RequestContext, table: &TableRecord) -> TableStatus {
    let replicas = table.global.as_ref().map(|global| &global.replicas);
    let is_filling = |region: &String| {
        replicas.and_then(|all| all.get(region)) == Some(&ReplicaStatus::Creating)
    };
    let is_home = table.strong().is_some_and(|strong| strong.home == context.region);
    match table.status {
        TableStatus::Active | TableStatus::Updating if is_filling(&context.region) && !is_home => {
            TableStatus::Creating
        }
        TableStatus::Active if replicas.is_some_and(|all| all.keys().any(is_filling)) => {
            TableStatus::Updating
        }
        TableStatus::Active if table.global.as_ref().is_some_and(is_incomplete) => {
            TableStatus::Updating
        }
        status => status,
    }
}

/// Whether a strong table has a region that is joining, has failed to join, or is leaving. Such a
/// table is not shown as ACTIVE, because it lacks the guarantees of a strong table.
fn is_incomplete(global: &GlobalSnapshot) -> bool {
    let has_failed =
        || global.statuses().any(|(_, status)| status == ReplicaStatus::CreationFailed);
    global.strong.is_some() && (global.is_changing_consistency() || has_failed())
}

/// Names the status of a replica.
pub fn replica_status_name(status: ReplicaStatus) -> &'static str {
    match status {
        ReplicaStatus::Creating => "CREATING",
        ReplicaStatus::CreationFailed => "CREATION_FAILED",
        ReplicaStatus::Active => "ACTIVE",
        ReplicaStatus::Deleting => "DELETING",
    }
}
