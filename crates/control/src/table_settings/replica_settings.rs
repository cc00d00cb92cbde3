//! Per-replica settings of a global table: overrides and auto scaling.
//!
//! Both are part of the table's definition, so that every region knows the settings of all replicas. A region reads
//! its own table through [`TableDefinition::in_region`].
//!
//! # Invariants
//!
//! - A redundant override is dropped: one that equals the table's setting, and every override of a
//!   setting that is changed for the whole table.
//! - Overrides and scaling name only indexes that the table has.
//!
//! Tested below and by `api`'s tests of replicas.

use crate::region::{IndexChange, TableSettings};
use crate::table::{BillingMode, TableClass, TableDefinition, Throughput};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The read capacity of one replica of a table or index, where it differs from the shared definition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReadOverride {
    /// `ProvisionedThroughputOverride`, read capacity units.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provisioned: Option<u64>,
    /// `OnDemandThroughputOverride`, the maximum read request units per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_demand: Option<u64>,
}

/// The settings of one replica that differ from the table's.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReplicaOverrides {
    /// The table's read capacity.
    #[serde(default)]
    pub read: ReadOverride,
    /// `TableClassOverride`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<TableClass>,
    /// Read capacity of global indexes, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub indexes: BTreeMap<String, ReadOverride>,
    /// `KMSMasterKeyId`, if the table is encrypted with a customer managed key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

/// A capacity that has its own auto scaling settings.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dimension {
    /// The region whose reads are scaled; `None` for writes, which are scaled alike in all regions.
    pub region: Option<String>,
    /// The global index; `None` for the table.
    pub index: Option<String>,
}

/// `AutoScalingSettings` of a dimension. They are only stored and returned; capacity never changes automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scaling {
    /// `MinimumUnits`.
    pub units_min: u64,
    /// `MaximumUnits`.
    pub units_max: u64,
    /// `AutoScalingRoleArn`.
    pub role: Option<String>,
    /// `PolicyName`.
    pub policy: Option<String>,
    /// `DisableScaleIn`.
    pub is_scale_in_disabled: Option<bool>,
    /// `ScaleInCooldown`, s.
    pub scale_in_cooldown_s: Option<i64>,
    /// `ScaleOutCooldown`, s.
    pub scale_out_cooldown_s: Option<i64>,
    /// `TargetValue`, percent, as the bits of a 64-bit float.
    pub target_bits: u64,
}

impl TableDefinition {
    /// The `KMSMasterKeyId` of one region's replica, as it is stored.
    pub fn key_in(&self, region: &str) -> Option<&str> {
        let of_table = self.encryption.as_ref()?.key.as_deref();
        self.overrides.get(region).and_then(|regional| regional.key.as_deref()).or(of_table)
    }

    /// The definition with one region's overrides applied, and removed from `overrides`.
    pub fn in_region(&self, region: &str) -> TableDefinition {
        let mut regional = self.clone();
        let Some(overrides) = regional.overrides.remove(region) else { return regional };
        regional.class = overrides.class.or(regional.class);
        if let Some(encryption) = regional.encryption.as_mut().filter(|_| overrides.key.is_some()) {
            encryption.key = overrides.key;
        }
        regional.throughput = overrides.read.applied_to(regional.throughput);
        regional.on_demand.read_units = overrides.read.on_demand.or(regional.on_demand.read_units);
        for index in &mut regional.global_indexes {
            let Some(read) = overrides.indexes.get(&index.index.name) else { continue };
            index.throughput = read.applied_to(index.throughput);
            index.on_demand.read_units = read.on_demand.or(index.on_demand.read_units);
        }
        regional
    }

    pub fn scaling_of(&self, dimension: &Dimension) -> Option<&Scaling> {
        self.scaling.iter().find(|(known, _)| known == dimension).map(|(_, scaling)| scaling)
    }

    /// Removes the overrides and auto scaling of a region's replica.
    pub fn drop_replica(&mut self, region: &str) {
        self.overrides.remove(region);
        self.scaling.retain(|(dimension, _)| dimension.region.as_deref() != Some(region));
    }

    /// Applies the changes of overrides and auto scaling. The other settings must already have been applied.
    pub(crate) fn change_replicas(&mut self, settings: &TableSettings) {
        self.forget_overridden(settings);
        for (region, overrides) in &settings.overrides {
            self.overrides.insert(region.clone(), overrides.clone());
        }
        for (dimension, to) in &settings.scaling {
            self.scaling.retain(|(known, _)| known != dimension);
            self.scaling.extend(to.clone().map(|scaling| (dimension.clone(), scaling)));
        }
        self.scaling.sort_by(|(one, _), (other, _)| one.cmp(other));
        let names: Vec<String> =
            self.global_indexes.iter().map(|index| index.index.name.clone()).collect();
        self.scaling.retain(|(dimension, _)| {
            dimension.index.as_ref().is_none_or(|one| names.contains(one))
        });
        self.drop_redundant_overrides();
    }

    /// A setting that changes for the whole table is the same in every region from then on.
    fn forget_overridden(&mut self, settings: &TableSettings) {
        for overrides in self.overrides.values_mut() {
            if settings.class.is_some() {
                overrides.class = None;
            }
            if settings.throughput.is_some() {
                overrides.read.provisioned = None;
            }
            if !settings.on_demand.read_units.is_keep() {
                overrides.read.on_demand = None;
            }
            for change in &settings.indexes {
                let IndexChange::Update { name, throughput, on_demand, .. } = change else {
                    continue;
                };
                let Some(read) = overrides.indexes.get_mut(name) else { continue };
                if throughput.is_some() {
                    read.provisioned = None;
                }
                if !on_demand.read_units.is_keep() {
                    read.on_demand = None;
                }
            }
        }
    }

    fn drop_redundant_overrides(&mut self) {
        let mut all = std::mem::take(&mut self.overrides);
        let key = self.encryption.as_ref().and_then(|encryption| encryption.key.as_ref());
        for overrides in all.values_mut() {
            overrides.key =
                overrides.key.take().filter(|regional| key.is_some_and(|key| key != regional));
            overrides.read.drop_redundant(self.billing, self.throughput, self.on_demand.read_units);
            let standard = |class: Option<TableClass>| class.unwrap_or(TableClass::Standard);
            if standard(overrides.class.or(self.class)) == standard(self.class) {
                overrides.class = None;
            }
            for (name, read) in &mut overrides.indexes {
                match self.global_index(name) {
                    None => *read = ReadOverride::default(),
                    Some(index) => read.drop_redundant(
                        self.billing,
                        index.throughput,
                        index.on_demand.read_units,
                    ),
                }
            }
            overrides.indexes.retain(|_, read| *read != ReadOverride::default());
        }
        all.retain(|_, overrides| *overrides != ReplicaOverrides::default());
        self.overrides = all;
    }
}

impl ReadOverride {
    fn applied_to(&self, throughput: Option<Throughput>) -> Option<Throughput> {
        let read_units = |units: Throughput| self.provisioned.unwrap_or(units.read_units);
        throughput.map(|units| Throughput { read_units: read_units(units), ..units })
    }

    fn drop_redundant(
        &mut self,
        billing: BillingMode,
        throughput: Option<Throughput>,
        maximum: Option<u64>,
    ) {
        let base = throughput.map(|units| units.read_units);
        match billing {
            BillingMode::Provisioned => self.on_demand = None,
            BillingMode::PayPerRequest => self.provisioned = None,
        }
        self.provisioned = self.provisioned.filter(|units| Some(*units) != base);
        self.on_demand = self.on_demand.filter(|units| Some(*units) != maximum);
    }
}

/// The changes that turn the overrides of `from` into those of `to`.
pub(crate) fn overrides_between(
    from: &TableDefinition,
    to: &TableDefinition,
) -> BTreeMap<String, ReplicaOverrides> {
    let removed = from.overrides.keys().filter(|region| !to.overrides.contains_key(*region));
    let removed = removed.map(|region| (region.clone(), ReplicaOverrides::default()));
    let other = to.overrides.iter().filter(|(region, it)| from.overrides.get(*region) != Some(it));
    removed.chain(other.map(|(region, it)| (region.clone(), it.clone()))).collect()
}

/// The changes that turn the auto scaling of `from` into that of `to`.
pub(crate) fn scaling_between(
    from: &TableDefinition,
    to: &TableDefinition,
) -> Vec<(Dimension, Option<Scaling>)> {
    let removed = from.scaling.iter().filter(|(known, _)| to.scaling_of(known).is_none());
    let removed = removed.map(|(known, _)| (known.clone(), None));
    let other = to.scaling.iter().filter(|(known, it)| from.scaling_of(known) != Some(it));
    removed.chain(other.map(|(known, it)| (known.clone(), Some(it.clone())))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::Setting;
    use crate::region::tests::definition;
    use crate::table::Encryption;

    fn provisioned(read_units: u64) -> TableDefinition {
        let throughput = Some(Throughput { read_units, write_units: 1 });
        TableDefinition { billing: BillingMode::Provisioned, throughput, ..definition() }
    }

    fn reads(region: &str, units: u64) -> TableSettings {
        let read = ReadOverride { provisioned: Some(units), on_demand: None };
        let overrides = ReplicaOverrides { read, ..ReplicaOverrides::default() };
        TableSettings {
            overrides: BTreeMap::from([(region.to_owned(), overrides)]),
            ..TableSettings::default()
        }
    }

    fn read_units(definition: &TableDefinition, region: &str) -> u64 {
        definition.in_region(region).throughput.unwrap().read_units
    }

    #[test]
    fn an_override_is_one_region_s_until_the_table_changes() {
        let over = reads("us-test-1", 9).applied_to(&provisioned(5));
        assert_eq!((read_units(&over, "us-test-1"), read_units(&over, "eu-test-1")), (9, 5));
        let equal = reads("us-test-1", 5).applied_to(&over);
        assert_eq!(equal, provisioned(5), "what equals the table's is no override");
        let throughput = Some(Throughput { read_units: 5, write_units: 2 });
        let all = TableSettings { throughput, ..TableSettings::default() }.applied_to(&over);
        assert_eq!(read_units(&all, "us-test-1"), 5);
        let billing = Some(BillingMode::PayPerRequest);
        let switched = TableSettings { billing, ..TableSettings::default() }.applied_to(&over);
        assert!(switched.overrides.is_empty());
    }

    #[test]
    fn settings_between_two_definitions_make_replicas_equal_too() {
        let from = reads("us-test-1", 9).applied_to(&provisioned(5));
        let mut to = reads("ap-test-1", 7).applied_to(&provisioned(5));
        let dimension = Dimension { region: None, index: None };
        let scaling = Scaling {
            units_min: 1,
            units_max: 2,
            role: None,
            policy: None,
            is_scale_in_disabled: None,
            scale_in_cooldown_s: None,
            scale_out_cooldown_s: None,
            target_bits: 70f64.to_bits(),
        };
        to.scaling.push((dimension, scaling));
        for (one, other) in [(&from, &to), (&to, &from)] {
            let settings = TableSettings::between(one, other);
            assert_eq!(settings.applied_to(one), *other);
        }
        to.drop_replica("ap-test-1");
        assert!(to.overrides.is_empty() && to.scaling.len() == 1);
    }

    #[test]
    fn a_replica_has_a_key_of_its_own_while_the_table_has_its_user_s() {
        let key = |key: &str| Some(key.to_owned());
        let encrypted = |key| TableSettings {
            encryption: Setting::Set(Encryption { key }),
            ..TableSettings::default()
        };
        let regional = ReplicaOverrides { key: key("there"), ..ReplicaOverrides::default() };
        let overrides = BTreeMap::from([("us-test-1".to_owned(), regional)]);
        let over = TableSettings { overrides, ..encrypted(key("here")) }.applied_to(&definition());
        let keys = |table: &TableDefinition| {
            ["us-test-1", "eu-test-1"].map(|region| table.in_region(region).encryption?.key)
        };
        assert_eq!(keys(&over), [key("there"), key("here")]);
        let other = encrypted(key("other")).applied_to(&over);
        assert_eq!(keys(&other), [key("there"), key("other")]);
        assert_eq!(keys(&encrypted(None).applied_to(&other)), [None, None]);
    }

    #[test]
    fn what_names_no_index_of_the_table_goes() {
        let mut settings = reads("us-test-1", 9);
        let read = ReadOverride { provisioned: Some(3), on_demand: None };
        let overrides = settings.overrides.get_mut("us-test-1").unwrap();
        overrides.indexes.insert("none".to_owned(), read);
        let after = settings.applied_to(&provisioned(5));
        assert!(after.overrides["us-test-1"].indexes.is_empty());
    }
}
