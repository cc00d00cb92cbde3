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
use crate::tables::describe::{class_name, encryption_key, warm};

/// `GlobalTableSettingsReplicationMode` of a table with replicas in one account (AWS: the default).
const REPLICATION_MODE: &str = "ENABLED_WITH_OVERRIDES";

/// The replicas in other regions; none where there are none, but for a table that gets its first one.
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
            let mut one = Object::open(list.element());
            one.text("RegionName", &witness.region);
            one.text("WitnessStatus", replica_status_name(witness.status));
            one.close();
            list.close();
        }
        object.text("MultiRegionConsistency", "STRONG");
    }
    let mut list = Array::open(object.key("Replicas"));
    let here = table.definition.in_region(&context.region);
    for (region, status) in others {
        replica(list.element(), &table.definition, &here, region, *status);
    }
    list.close();
}

fn replica(
    out: &mut Vec<u8>,
    definition: &TableDefinition,
    here: &TableDefinition,
    region: &str,
    status: ReplicaStatus,
) {
    let there = definition.in_region(region);
    let mut one = Object::open(out);
    replica_reads(&mut one, &there, here);
    one.text("GlobalTableSettingsReplicationMode", REPLICATION_MODE);
    if let Some(encryption) = &there.encryption {
        one.text("KMSMasterKeyId", &encryption_key(region, encryption.key.as_deref()));
    }
    one.text("RegionName", region).text("ReplicaStatus", replica_status_name(status));
    if let Some(class) = definition.overrides.get(region).and_then(|own| own.class) {
        let mut summary = Object::open(one.key("ReplicaTableClassSummary"));
        summary.text("TableClass", class_name(class));
        summary.close();
    }
    let capacity = (definition.billing, definition.throughput);
    warm(&mut one, definition.warm, capacity, TableStatus::Active, true);
    one.close();
}

/// What a replica reads otherwise than the table here, and all indexes with what they do. Seen from a
/// region with settings of its own, it is the others that have them.
fn replica_reads(object: &mut Object<'_>, there: &TableDefinition, here: &TableDefinition) {
    if there.global_secondary_indexes().next().is_some() {
        let mut list = Array::open(object.key("GlobalSecondaryIndexes"));
        for (there, here) in there.global_secondary_indexes().zip(here.global_secondary_indexes()) {
            let mut one = Object::open(list.element());
            one.text("IndexName", &there.index.name);
            let on_demand = (there.on_demand, here.on_demand);
            read_override(&mut one, (there.throughput, here.throughput), on_demand);
            one.close();
        }
        list.close();
    }
    let on_demand = (there.on_demand, here.on_demand);
    read_override(object, (there.throughput, here.throughput), on_demand);
}

fn read_override(
    object: &mut Object<'_>,
    throughput: (Option<Throughput>, Option<Throughput>),
    on_demand: (OnDemandMaximum, OnDemandMaximum),
) {
    let read = |units: Option<Throughput>| units.map(|units| units.read_units);
    for (structure, member, there, here) in [
        (
            "OnDemandThroughputOverride",
            "MaxReadRequestUnits",
            on_demand.0.read_units,
            on_demand.1.read_units,
        ),
        (
            "ProvisionedThroughputOverride",
            "ReadCapacityUnits",
            read(throughput.0),
            read(throughput.1),
        ),
    ] {
        if let Some(units) = there.filter(|_| there != here) {
            let mut shown = Object::open(object.key(structure));
            shown.number(member, units);
            shown.close();
        }
    }
}

/// The status of a replica. The own region's follows the table, of which this region knows best.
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

/// A table whose replica is being filled is CREATING there and UPDATING in the other regions: whoever
/// waits until it is ACTIVE finds all items in every replica.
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

/// ACTIVE promises the guarantees of a strong table, which it lacks while a region is joining, has failed to, or is leaving.
fn is_incomplete(global: &GlobalSnapshot) -> bool {
    let has_failed =
        || global.statuses().any(|(_, status)| status == ReplicaStatus::CreationFailed);
    global.strong.is_some() && (global.is_changing_mode() || has_failed())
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
