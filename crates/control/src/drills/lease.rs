//! The lease of a drill, with the part of its journal from which the cluster can undo it.
//!
//! The journal lists neither faults nor tables, because their names begin with the id of the drill.

use crate::collections::shared::Shared;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub const ID_PREFIX: &str = "drill-";

/// Whether a text is the id of a drill: the prefix and 16 hexadecimal digits.
pub fn is_drill_id(text: &str) -> bool {
    let digits = text.strip_prefix(ID_PREFIX);
    digits.is_some_and(|it| it.len() == 16 && it.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// Whether the name of a table or the id of a fault belongs to a drill.
pub fn belongs_to(name: &str, drill: &str) -> bool {
    name.strip_prefix(drill).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

/// The immutable properties of a lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    pub id: String,
    pub scenario: String,
    pub is_unattended: bool,
    pub began_ms: u64,
    /// The lease expires when a leader of the global group has seen no renewal for this long.
    pub duration_ms: u64,
    /// The release of the node that granted the lease.
    pub version: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub terms: Terms,
    /// The revision of the last renewal or amendment.
    pub revision: u64,
    /// The sequence number of `claims`, so that a delayed renewal does not replace later claims.
    pub claims_version: u64,
    pub claims: Shared<Claims>,
    /// Present once the lease is revoked, which is final.
    pub undo: Option<Undo>,
}

/// The progress of the cluster in undoing a drill.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undo {
    /// Messages for the operator, which are appended to the reason of the run.
    pub remarks: Vec<String>,
    /// The regions are restored, and each now deletes the drill's tables.
    pub is_deleting: bool,
    /// The regions that have deleted those tables.
    pub cleaned: BTreeSet<String>,
}

/// What a drill has changed, or is about to change, in regions and in the write regions of tables.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    pub regions: BTreeMap<String, RegionClaim>,
    /// The write regions that the operator has chosen for application tables, by table.
    #[serde(default)]
    pub write_regions: BTreeMap<String, String>,
    /// The last observed write region and epoch of those tables. A stored journal may lack it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub seen_routes: BTreeMap<String, SeenRoute>,
    /// The only region that the scenario takes out of service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// The scenario takes `subject` out of service without injecting a fault.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_planned: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenRoute {
    pub write_region: String,
    pub epoch: u64,
}

/// What a drill may have done to a region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionClaim {
    /// The pairs of epoch and status that the drill itself may have caused. Any other pair means that someone else has
    /// changed the region.
    pub expected: Vec<(u64, String)>,
    /// A fault or an action of the drill may have caused a router to leave the region, or the cluster to mark it Lost.
    pub disrupted: bool,
    /// The region stopped serving, so it needs a failback even if it is still recorded as Active.
    pub had_outage: bool,
}

impl Claims {
    pub fn disrupted_regions(&self) -> Vec<String> {
        let claims = self.regions.iter().filter(|(_, claim)| claim.disrupted);
        claims.map(|(name, _)| name.clone()).collect()
    }

    /// Removes the claims on the tables whose journaled write region is `region`.
    pub fn forget_tables_of(&mut self, region: &str) {
        self.write_regions.retain(|_, original| original != region);
        self.seen_routes.retain(|table, _| self.write_regions.contains_key(table));
    }

    /// Releases the claim on a region, so that its later changes are not attributed to the drill.
    pub fn release(&mut self, region: &str) {
        self.forget_tables_of(region);
        if let Some(claim) = self.regions.get_mut(region) {
            claim.disrupted = false;
        }
    }
}
