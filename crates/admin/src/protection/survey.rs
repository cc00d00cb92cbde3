//! Reads the regions, their tables and the objectives.

use crate::calls;
use crate::client::{AdminClient, CallError};
use crate::objectives;
use crate::types::{
    CopyProtections, Objectives, ProtectionsQuery, Region, RegionProtections, RegionState,
};
use anyhow::anyhow;
use futures_util::future::{BoxFuture, join_all};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a hung node delays a survey.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a node waits for an election.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Default)]
pub struct Survey {
    /// The regions that have nodes, the oldest first.
    pub regions: Vec<Region>,
    /// The responses of the regions that have a quorum.
    pub protections: BTreeMap<String, RegionProtections>,
    pub objectives: Objectives,
    /// The round trips that the nodes have measured, by their own region and then by the other.
    pub round_trips_ms: BTreeMap<String, BTreeMap<String, f64>>,
    /// For each region, the positions of the clients whose nodes responded.
    pub(super) nodes: BTreeMap<String, Vec<usize>>,
}

impl Survey {
    /// `nodes` are clients of the nodes of all regions, in any order. Fails if no region responds.
    pub fn gather<'a>(
        nodes: &'a [AdminClient],
        query: &'a ProtectionsQuery,
    ) -> BoxFuture<'a, anyhow::Result<Survey>> {
        Box::pin(gather(nodes, query))
    }

    /// The clients of a region's nodes, among those from which the survey was gathered.
    pub fn clients<'a>(&self, nodes: &'a [AdminClient], region: &str) -> Vec<&'a AdminClient> {
        let positions = self.nodes.get(region).into_iter().flatten();
        positions.filter_map(|position| nodes.get(*position)).collect()
    }

    pub fn is_active(&self, region: &str) -> bool {
        self.regions.iter().any(|it| it.name == region && it.state == RegionState::Active)
    }

    /// The data regions whose tables are unknown.
    pub fn silent_regions(&self) -> Vec<&str> {
        let regions = self.regions.iter().filter(|it| !it.is_witness);
        let names = regions.map(|it| it.name.as_str());
        names.filter(|name| !self.protections.contains_key(*name)).collect()
    }

    /// The copies of each table name, in the order of the regions.
    pub fn tables(&self) -> BTreeMap<&str, Vec<RegionalCopy<'_>>> {
        let mut tables: BTreeMap<&str, Vec<RegionalCopy<'_>>> = BTreeMap::new();
        for listed in self.regions.iter().filter_map(|it| self.protections.get(&it.name)) {
            for table in &listed.tables {
                let copy = RegionalCopy { region: &listed.region, table };
                tables.entry(&table.name).or_default().push(copy);
            }
        }
        tables
    }

    /// The error for a name or pattern that selects no table.
    pub fn table_not_found(&self, name: &str) -> anyhow::Error {
        let silent = self.silent_regions();
        if silent.is_empty() {
            return anyhow!("there is no table {name}; `meridian status` lists the tables");
        }
        anyhow!(
            "there is no table {name} in the regions that respond, and {} did not; see `meridian status`",
            silent.join(", ")
        )
    }
}

/// One region's copy of a table.
#[derive(Debug, Clone, Copy)]
pub struct RegionalCopy<'s> {
    pub region: &'s str,
    pub table: &'s CopyProtections,
}

async fn gather(nodes: &[AdminClient], query: &ProtectionsQuery) -> anyhow::Result<Survey> {
    let call = calls::regions();
    let mut contacts = Vec::new();
    for node in nodes {
        contacts.push(node.send_within(&call, CONTACT_TIMEOUT));
    }
    let mut survey = Survey::default();
    let mut newest = None;
    let mut failure: Option<CallError> = None;
    for (position, response) in join_all(contacts).await.into_iter().enumerate() {
        match response {
            // The node belongs to no cluster yet.
            Ok(response) if response.regions.is_empty() => {}
            Ok(response) => {
                let measured = response.regions.iter();
                let measured = measured.filter_map(|it| Some((it.name.clone(), it.round_trip_ms?)));
                survey.round_trips_ms.entry(response.own.clone()).or_default().extend(measured);
                survey.nodes.entry(response.own).or_default().push(position);
                if response.applied >= newest {
                    newest = response.applied;
                    survey.regions = response.regions;
                }
            }
            Err(error) => failure = failure.filter(CallError::is_denied).or(Some(error)),
        }
    }
    survey.regions.retain(|it| !it.endpoints.is_empty());
    survey.regions.sort_by_key(|it| it.number);
    let mut reads = Vec::new();
    for region in survey.nodes.keys() {
        reads.push(read_region(survey.clients(nodes, region), query));
    }
    let mut all_objectives = Vec::new();
    for read in join_all(reads).await {
        match read {
            Ok(read) => {
                all_objectives.push(read.objectives);
                survey.protections.insert(read.protections.region.clone(), read.protections);
            }
            Err(error) => failure = Some(error),
        }
    }
    if survey.protections.is_empty() {
        return Err(match failure {
            Some(error) => error.into(),
            None => anyhow!("the cluster is not initialised; run `meridian admin cluster init`"),
        });
    }
    survey.objectives = objectives::merged(all_objectives);
    Ok(survey)
}

struct RegionRead {
    protections: RegionProtections,
    objectives: Objectives,
}

/// Tries the nodes in turn. There is at least one.
async fn read_region(
    nodes: Vec<&AdminClient>,
    query: &ProtectionsQuery,
) -> Result<RegionRead, CallError> {
    let mut failure = None;
    for node in nodes {
        match read_node(node, query).await {
            Ok(read) => return Ok(read),
            Err(error) => failure = Some(error),
        }
    }
    Err(failure.expect("a region is read only if one of its nodes has responded"))
}

async fn read_node(node: &AdminClient, query: &ProtectionsQuery) -> Result<RegionRead, CallError> {
    let protections = node.send_within(&calls::protections(query), READ_TIMEOUT).await?;
    let objectives = node.send_within(&calls::objectives(), READ_TIMEOUT).await?;
    Ok(RegionRead { protections, objectives })
}
