//! Plans the conversion to strong tables, which an RPO of zero needs, and describes its consequences.
//!
//! Tested by `tests.rs`.

use super::request::RegionChoice;
use super::survey::{RegionalCopy, Survey};
use crate::tool_tables::is_application_table;
use crate::types::{ConvertRequest, CopyProtections, ReplicaState};
use anyhow::{bail, ensure};
use meridian_client::readable::{list, milliseconds, short_list};
use std::collections::{BTreeMap, BTreeSet};

/// The tables that a note names.
const NAMES_MAX: usize = 5;

/// The conversion of the selected tables that do not have an RPO of zero yet.
pub(super) struct Conversion {
    /// The region that receives the request.
    pub home: String,
    /// It is `check_only` if all of its tables are being converted already.
    pub request: ConvertRequest,
}

impl Conversion {
    /// `None` if every table is strong. `wanted` has the data regions of `choice`.
    pub(super) fn plan(
        survey: &Survey,
        tables: &BTreeMap<&str, Vec<RegionalCopy<'_>>>,
        choice: &RegionChoice,
        wanted: &[&str],
    ) -> anyhow::Result<Option<Conversion>> {
        let mut names = Vec::new();
        let mut homes = BTreeSet::new();
        let mut strong = None;
        for (name, copies) in tables {
            let Some(first) = copies.iter().max_by_key(|it| it.table.is_complete) else { continue };
            // This comes first, because the advice for a table with several replicas is to remove them.
            ensure!(
                first.table.is_strong || survey.regions.len() >= 3,
                "an RPO of 0 needs a strong table, which spans three regions, and the cluster has {}; add a region or \
                 a witness with `meridian admin region add`",
                survey.regions.len()
            );
            check_convertible(name, first.table)?;
            if first.table.is_strong {
                strong = Some(*first);
            } else {
                homes.insert(first.region);
            }
            if copies.iter().any(|it| !it.table.is_strong || it.table.is_changing_regions) {
                names.push((*name).to_owned());
            }
        }
        ensure!(
            homes.len() <= 1,
            "the tables are in {}, and only the tables of one region can become strong together; protect those of \
             each region separately",
            list(&Vec::from_iter(&homes))
        );
        let home = homes.first().copied().or(strong.map(|it| it.region));
        let Some(home) = home.filter(|_| !names.is_empty()) else { return Ok(None) };
        let is_named = matches!(choice, RegionChoice::Named(_));
        let has_home =
            |copy: &RegionalCopy<'_>| copy.table.replicas.iter().any(|it| it.region == home);
        let mut request = match strong.filter(has_home) {
            // Transactions need the same regions as the tables that are strong already.
            Some(RegionalCopy { table, .. }) if homes.is_empty() || !is_named => {
                let regions = table.replicas.iter().map(|it| it.region.clone());
                ConvertRequest {
                    replicas: regions.filter(|region| region != home).collect(),
                    witness: table.witness.clone(),
                    ..ConvertRequest::default()
                }
            }
            _ => choose_regions(survey, home, is_named.then_some(wanted))?,
        };
        request.tables = names;
        request.check_only = homes.is_empty();
        for region in request.replicas.iter().chain(&request.witness) {
            ensure!(
                request.check_only
                    || survey.is_active(region)
                        && !survey.silent_regions().contains(&region.as_str()),
                "no table can become strong while {region} is out of service or does not respond; see `meridian status`"
            );
        }
        Ok(Some(Conversion { home: home.to_owned(), request }))
    }

    /// The home region and the replicas.
    pub(super) fn data_regions(&self) -> impl Iterator<Item = &str> {
        self.request.replicas.iter().chain([&self.home]).map(String::as_str)
    }

    /// What the application must expect. Empty if the conversion has begun already.
    pub(super) fn notes(&self, survey: &Survey) -> Vec<String> {
        if self.request.check_only {
            return Vec::new();
        }
        vec![self.describe_latency(survey), self.describe_transactions(survey)]
    }

    fn describe_latency(&self, survey: &Survey) -> String {
        let home = &self.home;
        let round_trip = |region: &String| survey.round_trips_ms.get(home)?.get(region).copied();
        let others = self.request.replicas.iter().chain(&self.request.witness);
        let measured: Option<Vec<f64>> = others.map(round_trip).collect();
        let Some(nearest_ms) = measured.and_then(|all| all.into_iter().reduce(f64::min)) else {
            return format!(
                "A write in {home} will take one round trip to the nearest other region longer than now. Not all round \
                 trips are measured yet; `meridian admin regions` shows them."
            );
        };
        let forwarded = self.request.replicas.iter().filter_map(|region| {
            Some(format!("{} in {region}", milliseconds(nearest_ms + round_trip(region)?)))
        });
        format!(
            "A write will take about {} longer than now in {home}, because it waits for a second region. While {home} \
             sends most writes, one elsewhere takes about {}.",
            milliseconds(nearest_ms),
            list(&Vec::from_iter(forwarded))
        )
    }

    fn describe_transactions(&self, survey: &Survey) -> String {
        let converted = &self.request.tables;
        let regions =
            BTreeSet::from_iter(self.data_regions().chain(self.request.witness.as_deref()));
        let has_same_regions = |table: &CopyProtections| {
            let replicas = table.replicas.iter().map(|it| it.region.as_str());
            table.is_strong
                && BTreeSet::from_iter(replicas.chain(table.witness.as_deref())) == regions
        };
        let mut excluded = Vec::new();
        for table in survey.protections.get(&self.home).into_iter().flat_map(|it| &it.tables) {
            if is_application_table(&table.name)
                && !converted.contains(&table.name)
                && !has_same_regions(table)
            {
                excluded.push(&table.name);
            }
        }
        let names = short_list(converted, NAMES_MAX);
        if excluded.is_empty() {
            return format!(
                "No transaction on the present tables of {} will be refused. A new table can share a transaction with \
                 {names} only once it is strong in the same regions.",
                self.home
            );
        }
        format!(
            "Transactions that combine {names} with any of these tables will be refused: {}. To keep such \
             transactions, name those tables in this command too.",
            short_list(&excluded, NAMES_MAX)
        )
    }
}

fn check_convertible(name: &str, table: &CopyProtections) -> anyhow::Result<()> {
    if table.is_strong {
        ensure!(
            table.replicas.iter().all(|it| it.status != ReplicaState::Deleting),
            "table {name} is returning to one region; repeat this afterwards, or cancel that with `meridian admin \
             operations`"
        );
    } else if table.replicas.len() > 1 {
        let regions = list(&Vec::from_iter(table.replicas.iter().map(|it| &it.region)));
        bail!(
            "an RPO of 0 needs a strong table, and {name} cannot become one while it has asynchronous replicas in \
             {regions}. Nothing was changed. To convert it:\n\
             1. Choose the region that keeps it, and back it up there with `meridian admin backup create {name} --in REGION`.\n\
             2. Send all its clients to that region.\n\
             3. Remove each other replica with `aws dynamodb update-table --table-name {name} --replica-updates \
             Delete={{RegionName=OTHER}}`, and wait until the table is ACTIVE.\n\
             4. Repeat this command.\n\
             The risk: from step 3 until the conversion is complete, the table has only one copy, so the loss of that \
             region would lose it, except for its backups. The streams and settings of the removed replicas are lost."
        );
    }
    Ok(())
}

/// A request without tables. `named` has the data regions that the operator chose.
fn choose_regions(
    survey: &Survey,
    home: &str,
    named: Option<&[&str]>,
) -> anyhow::Result<ConvertRequest> {
    let mut replicas = Vec::new();
    let mut witnesses = Vec::new();
    for region in survey.regions.iter().filter(|it| it.name != home) {
        if region.is_witness {
            witnesses.push(region.name.clone());
        } else if named.is_none_or(|named| named.contains(&region.name.as_str())) {
            replicas.push(region.name.clone());
        }
    }
    let witness = match replicas.len() {
        2 => None,
        1 if !witnesses.is_empty() => witnesses.into_iter().next(),
        _ => bail!(
            "an RPO of 0 needs a strong table, which spans exactly three regions; give --regions with {home} and two \
             other data regions, or with one other if the cluster has a witness"
        ),
    };
    Ok(ConvertRequest { replicas, witness, ..ConvertRequest::default() })
}
