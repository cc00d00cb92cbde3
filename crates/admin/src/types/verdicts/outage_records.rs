//! The records that the cluster keeps of its own outages and planned moves. Times count from the Unix epoch.

use crate::body::responses;
use crate::open_enum::open_enum;
use crate::tool_tables::is_application_table;
use crate::types::Figure;
use serde::{Deserialize, Serialize};

responses!(OutageRecords);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OutageRecords {
    /// Oldest first.
    pub records: Vec<OutageRecord>,
    /// Since when the cluster has recorded every event.
    pub recorded_since_ms: Option<u64>,
    /// The end of the newest record that the cluster has dropped to bound its history. Those of drills do not count.
    pub dropped_until_ms: Option<u64>,
}

open_enum! {
    /// A `failover` is a move by routers from a region that was never marked Lost.
    pub enum OutageKind {
        RegionLoss = "region_loss",
        Failover = "failover",
        Evacuation = "evacuation",
    }
}

/// One absence of a region, from its failure or evacuation to the end of its failback.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OutageRecord {
    pub id: String,
    pub kind: OutageKind,
    pub region: String,
    pub cause: String,
    /// The id of the drill that caused it, if one did.
    pub drill: Option<String>,
    pub began_ms: u64,
    /// When the region was marked Lost.
    pub lost_ms: Option<u64>,
    pub failback_began_ms: Option<u64>,
    /// The end of its failback, or when it returned to service without one. Null while the region is away.
    pub returned_ms: Option<u64>,
    /// The tables that had traffic or stranded writes, the worst first.
    pub tables: Vec<TableOutage>,
    /// How many tables the cluster has dropped to bound its history.
    pub tables_omitted: u64,
    /// Why tables that had traffic may be missing, for example because no router reported.
    pub incomplete_reason: Option<String>,
}

/// What an outage did to one table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableOutage {
    pub table: String,
    /// Whether the table had a copy in the region. Only then is the record evidence for the loss of a copy.
    pub had_copy: bool,
    pub rto_ms: Figure,
    pub failed_requests: Figure,
    /// It is unknown until the region has returned.
    pub stranded: Figure,
    pub rpo_ms: Figure,
    /// How long the failback interrupted the table.
    pub failback_interruption_ms: Figure,
}

/// The worst figures among the application tables of an outage. A figure is `None` if it applies to no table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorstFigures {
    /// It includes the interruption by the failback.
    pub rto_ms: Option<Figure>,
    pub rpo_ms: Option<Figure>,
}

impl OutageRecord {
    /// Whether tables that had traffic may be missing from the record.
    pub fn is_partial(&self) -> bool {
        self.tables_omitted > 0 || self.incomplete_reason.is_some()
    }

    pub fn application_tables(&self) -> impl Iterator<Item = &TableOutage> {
        self.tables.iter().filter(|row| is_application_table(&row.table))
    }

    /// The figures of a partial record have no upper bound, because a missing table may be worse.
    pub fn worst_figures(&self) -> WorstFigures {
        let missing = self.is_partial().then(|| Figure::unknown("tables may be missing"));
        let mut rtos = Vec::from_iter(missing.clone());
        let mut rpos = Vec::from_iter(missing);
        for row in self.application_tables() {
            let is_loss = row.had_copy && self.kind != OutageKind::Evacuation;
            rtos.extend(row.rto_ms.stated(is_loss || !row.is_idle()));
            rtos.extend(row.failback_interruption_ms.stated(self.returned_ms.is_some()));
            rpos.extend(row.rpo_ms.stated(is_loss));
        }
        WorstFigures {
            rto_ms: rtos.into_iter().reduce(Figure::max),
            rpo_ms: rpos.into_iter().reduce(Figure::max),
        }
    }
}

impl TableOutage {
    /// The routers count failures only for a table that had a request.
    pub fn is_idle(&self) -> bool {
        matches!(self.failed_requests, Figure::Unknown { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tool_tables::MONITOR_TABLE;

    fn row(table: &str, ms: u64) -> TableOutage {
        TableOutage {
            table: table.to_owned(),
            had_copy: true,
            rto_ms: Figure::measured(ms),
            failed_requests: Figure::measured(1),
            stranded: Figure::measured(1),
            rpo_ms: Figure::measured(ms),
            failback_interruption_ms: Figure::unknown("the region has not returned"),
        }
    }

    fn record() -> OutageRecord {
        let tables = vec![row(MONITOR_TABLE, 9_000), row("orders", 500)];
        OutageRecord { tables, ..OutageRecord::default() }
    }

    #[test]
    fn the_worst_figures_omit_the_tools_and_include_the_failback() {
        let mut record = record();
        assert_eq!(record.worst_figures().rto_ms, Some(Figure::measured(500)));
        assert_eq!(record.worst_figures().rpo_ms, Some(Figure::measured(500)));
        record.returned_ms = Some(1);
        assert_eq!(record.worst_figures().rto_ms, Some(Figure::AtLeast { value: 500 }));
        record.tables[1].failback_interruption_ms = Figure::measured(700);
        assert_eq!(record.worst_figures().rto_ms, Some(Figure::measured(700)));
    }

    #[test]
    fn a_partial_record_has_only_lower_bounds() {
        let bound = Some(Figure::AtLeast { value: 500 });
        let expected = WorstFigures { rto_ms: bound.clone(), rpo_ms: bound };
        assert_eq!(OutageRecord { tables_omitted: 1, ..record() }.worst_figures(), expected);
        let incomplete_reason = Some("no router reported".to_owned());
        assert_eq!(OutageRecord { incomplete_reason, ..record() }.worst_figures(), expected);
    }
}
