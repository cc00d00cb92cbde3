//! Decides by the labels of a metric series whether its subject still exists.
//!
//! Tested by `tests/operations/cluster/test_metrics.py`.

use meridian_base::NodeId;
use meridian_delivery::subscription::KINESIS;
use meridian_replica::context::NodeContext;

/// False if a label names a table, index, trigger, replica, region or node that was deleted or removed.
pub fn has_metric_subject(node: &NodeContext, series: &metrics::Key) -> bool {
    let region = node.control.region_state();
    let global = node.control.global_state();
    let table_label = series.labels().find(|label| label.key() == "table");
    let table = table_label.and_then(|label| region.tables().get(label.value()));
    series.labels().all(|label| match (label.key(), label.value()) {
        ("table", _) => table.is_some(),
        ("index", name) => table.is_some_and(|table| table.index(name).is_some()),
        ("trigger", KINESIS) => {
            table.is_some_and(|table| table.enabled_kinesis_destination().is_some())
        }
        ("trigger", name) => global
            .triggers()
            .get(name)
            .zip(table)
            .is_some_and(|(trigger, table)| trigger.source.table == table.name),
        ("origin", name) => {
            table.and_then(|table| global.tables().get(&table.name)?.status_in(name)).is_some()
        }
        // A removed region keeps its record, as Lost, so that it can be rebuilt.
        ("region" | "lost_region", name) => global.nodes_of(name).next().is_some(),
        // A peer has no record before it has joined.
        ("peer", id) => {
            let record = id.parse().ok().and_then(|id| global.nodes().get(&NodeId(id)));
            record.is_none_or(|record| !record.state.is_removed())
        }
        _ => true,
    })
}
