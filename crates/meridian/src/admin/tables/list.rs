//! `admin tables`: the assessment of each table, and each region's copy of it.
//!
//! Tested below, and by `tests/console/test_console_conditions.py`.

use crate::admin::ask::Cluster;
use crate::admin::show;
use crate::output;
use meridian_admin::calls;
use meridian_admin::health::{assessments, format_table_names};
use meridian_admin::types::{TableAssessment, Tables};
use meridian_drill::GlobalOptions;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

pub(in crate::admin) async fn run(
    cluster: &Cluster,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let call = calls::tables();
    let (regions, assessed) =
        tokio::join!(cluster.read_all_regions(&call), cluster.assess_tables());
    let regions = regions?;
    let assessment_error = assessed.as_ref().err().map(|error| format!("{error:#}"));
    let mut assessments = assessed.unwrap_or_default();
    assessments.retain(|table| table.copies.iter().any(|copy| cluster.includes(&copy.region)));
    let listing = Listing { regions, assessments, assessment_error };
    output::print_result(globals.output, &listing.json(), |_| listing.text());
    Ok(())
}

struct Listing {
    /// The responses of the regions that are up.
    regions: Vec<Tables>,
    /// They include the tables of regions that are down.
    assessments: Vec<TableAssessment>,
    assessment_error: Option<String>,
}

impl Listing {
    fn json(&self) -> Value {
        let mut rows = Vec::new();
        let mut seen = BTreeSet::new();
        for listed in &self.regions {
            for table in &listed.tables {
                let mut regions = Vec::from_iter(table.replicas.iter().map(|it| &it.region));
                if regions.is_empty() {
                    regions.push(&listed.region);
                }
                let mut row = json!(table);
                row["regions"] = json!(regions);
                if seen.insert(row.to_string()) {
                    rows.push(row);
                }
            }
        }
        json!({
            "region": self.regions.first().map(|listed| &listed.region),
            "tables": rows,
            "assessments": self.assessments,
            "assessment_error": self.assessment_error,
        })
    }

    fn text(&self) -> String {
        let tables = self.assessments.iter().map(|table| {
            json!({
                "name": table.table,
                "condition": table.condition,
                "regions": assessments::regions(table),
                "served_in": table.served_in,
                "protections": table.protections,
            })
        });
        let mut blocks = vec![match &self.assessment_error {
            Some(error) => format!("The condition of the tables is unknown: {error}"),
            None => show::text(&json!({"tables": Vec::from_iter(tables)})),
        }];
        blocks.extend(self.risks());
        let mut copies = Vec::new();
        for listed in &self.regions {
            for table in &listed.tables {
                copies.push(json!({
                    "name": table.name,
                    "region": listed.region,
                    "id": table.id,
                    "status": if table.is_witness { json!("witness") } else { json!(table.status) },
                    "consistency": table.consistency,
                    "rpo_limit_ms": table.rpo_limit_ms,
                    "partitions": table.partitions,
                }));
            }
        }
        blocks.push(show::text(&json!({"copies in the regions that respond": copies})));
        blocks.join("\n\n")
    }

    /// One block for each risk, which many tables can share. The step is that of the first of them.
    fn risks(&self) -> Vec<String> {
        let mut by_risk: BTreeMap<&str, Vec<&TableAssessment>> = BTreeMap::new();
        for table in &self.assessments {
            if let Some(risk) = &table.risk {
                by_risk.entry(risk).or_default().push(table);
            }
        }
        let mut blocks = Vec::new();
        for (risk, tables) in by_risk {
            let names = format_table_names(&tables.iter().map(|it| it.table.as_str()).collect());
            let step = |it: &&TableAssessment| {
                Some(format!("\n  next for {}: {}", it.table, it.next_step.as_ref()?))
            };
            let step = tables.iter().find_map(step).unwrap_or_default();
            blocks.push(format!("{names}: {risk}{step}"));
        }
        blocks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::{Table, TableCondition};

    #[test]
    fn a_table_has_its_own_region_and_is_listed_while_it_is_down() {
        let invoices = Table { name: "invoices".into(), ..Table::default() };
        let listing = Listing {
            regions: vec![
                Tables { region: "us".into(), tables: Vec::new() },
                Tables { region: "eu".into(), tables: vec![invoices] },
            ],
            assessments: vec![TableAssessment {
                table: "sessions".into(),
                condition: TableCondition::Down,
                ..TableAssessment::default()
            }],
            assessment_error: None,
        };
        assert_eq!(listing.json()["tables"][0]["regions"], json!(["eu"]));
        let text = listing.text();
        assert!(text.contains("sessions  down") && text.contains("invoices  eu"), "{text}");
    }
}
