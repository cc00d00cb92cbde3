//! The definition of a restored table: that of its source, minus what a restore omits or overrides.
//!
//! Keys, indexes, billing with its limits, and encryption are restored. As in DynamoDB, streams,
//! time to live, the table class and deletion protection are not, and neither are region-local
//! settings.
//!
//! # Invariants
//!
//! - A restore creates no index that the source lacks, but it may rename one.
//!
//! Tested by `point_in_time.txt`. The error messages are DynamoDB's.

use std::collections::BTreeSet;

use meridian_control::region::{Setting, TableRecord};
use meridian_control::table::{
    BillingMode, Encryption, GlobalIndexDefinition, OnDemandMaximum, TableDefinition, TableStatus,
    Throughput,
};
use meridian_model::{GlobalIndex, IndexProjection, KeyAttributes, LocalIndex};
use meridian_wire::{ApiError, Fields, Node};

use crate::errors::validation_error;
use crate::indexes::{index_definitions, vector_definitions};
use crate::tables::key_schema::Element;
use crate::tables::{key_schema, settings};

/// An index as specified in an override.
struct IndexOverride {
    name: String,
    keys: Vec<Element>,
    projection: IndexProjection,
    throughput: Option<Throughput>,
    on_demand: Option<Fields>,
    warm: bool,
}

/// The indexes to create. `None` selects those of the source table.
type IndexOverrides = Option<Vec<IndexOverride>>;

/// Returns the definition of a table that is restored without overrides.
///
/// Fails if an index of a provisioned table has no throughput.
pub fn default_restored_definition(source: &TableDefinition) -> Result<TableDefinition, ApiError> {
    Overrides::default().applied_to(source)
}

/// The settings that a restore request overrides.
#[derive(Default)]
pub struct Overrides {
    billing: Option<BillingMode>,
    throughput: Option<Throughput>,
    on_demand: Option<Fields>,
    encryption: Setting<Encryption>,
    global: IndexOverrides,
    local: IndexOverrides,
    vector: Option<Vec<Node>>,
}

impl Overrides {
    /// Takes the overrides out of a request.
    pub fn take(fields: &mut Fields) -> Result<Self, ApiError> {
        Ok(Overrides {
            billing: settings::take_billing_member(fields, "BillingModeOverride"),
            throughput: settings::take_throughput_member(fields, "ProvisionedThroughputOverride")?,
            on_demand: fields.take_fields("OnDemandThroughputOverride"),
            encryption: settings::take_encryption_member(fields, "SSESpecificationOverride")?,
            global: take_indexes(fields, "GlobalSecondaryIndexOverride")?,
            local: take_indexes(fields, "LocalSecondaryIndexOverride")?,
            vector: fields.take_list("VectorIndexOverride"),
        })
    }

    /// Returns the definition of the restored table.
    pub fn applied_to(self, source: &TableDefinition) -> Result<TableDefinition, ApiError> {
        let billing = Billing { overridden: self.billing, of_source: source.billing };
        let throughput = billing.throughput(self.throughput, source.throughput)?;
        let on_demand = billing.on_demand(self.on_demand, source.on_demand, "")?;
        let local_indexes = match self.local {
            None => source.local_indexes.clone(),
            Some(specified) => {
                let matching = |index_spec| local_index(index_spec, source);
                specified.into_iter().map(matching).collect::<Result<_, _>>()?
            }
        };
        let mut global_indexes = match self.global {
            None => billing.unchanged(source)?,
            Some(specified) => {
                let matching = |index_spec| global_index(index_spec, source, billing);
                specified.into_iter().map(matching).collect::<Result<_, _>>()?
            }
        };
        global_indexes.extend(vector_indexes(self.vector, source)?);
        check_names(&local_indexes, &global_indexes)?;
        let encryption = match self.encryption {
            Setting::Keep => source.encryption.clone(),
            Setting::Unset => None,
            Setting::Set(encryption) => Some(encryption),
        };
        let mut restored = TableDefinition {
            attributes: source.attributes.clone(),
            key: source.key.clone(),
            local_indexes,
            global_indexes,
            billing: billing.mode(),
            throughput,
            stream: None,
            class: None,
            deletion_protection: false,
            on_demand,
            warm: None,
            encryption,
            ttl: None,
            overrides: std::collections::BTreeMap::new(),
            scaling: Vec::new(),
        };
        restored.drop_unused_attributes();
        Ok(restored)
    }
}

/// The billing mode of the source table and its override.
#[derive(Clone, Copy)]
struct Billing {
    overridden: Option<BillingMode>,
    of_source: BillingMode,
}

impl Billing {
    fn mode(self) -> BillingMode {
        self.overridden.unwrap_or(self.of_source)
    }

    fn throughput(
        self,
        specified: Option<Throughput>,
        of_source: Option<Throughput>,
    ) -> Result<Option<Throughput>, ApiError> {
        match (self.mode(), specified, self.overridden) {
            (BillingMode::PayPerRequest, Some(_), _) => Err(self.no_throughput("")),
            (BillingMode::PayPerRequest, None, _) => Ok(None),
            (BillingMode::Provisioned, None, Some(_)) => Err(validation_error(
                "Invalid Request: Must override ProvisionedThroughput if BillingMode is overridden \
                 to PROVISIONED",
            )),
            (BillingMode::Provisioned, specified, _) => Ok(specified.or(of_source)),
        }
    }

    fn no_throughput(self, suffix: &str) -> ApiError {
        let reason = match self.overridden {
            Some(_) => "if BillingMode is overridden to PAY_PER_REQUEST",
            None => "unless BillingMode is PROVISIONED",
        };
        validation_error(format!(
            "Invalid Request: Cannot override ProvisionedThroughput {reason}{suffix}"
        ))
    }

    fn on_demand(
        self,
        specified: Option<Fields>,
        of_source: OnDemandMaximum,
        suffix: &str,
    ) -> Result<OnDemandMaximum, ApiError> {
        let Some(mut specified) = specified else {
            return Ok(match self.mode() {
                BillingMode::PayPerRequest => of_source,
                BillingMode::Provisioned => OnDemandMaximum::default(),
            });
        };
        let mut side = |name: &str| {
            let Some(units) = specified.take_number(name) else { return Ok(None) };
            if self.mode() == BillingMode::Provisioned {
                return Err(validation_error(format!(
                    "Invalid Request: Cannot override {name} for OnDemandThroughput unless \
                     BillingModeOverride is PAY_PER_REQUEST{suffix}"
                )));
            }
            let units = u64::try_from(units).ok().filter(|units| settings::is_valid_limit(*units));
            units.map(Some).ok_or_else(|| {
                validation_error(format!(
                    "Invalid Request: Requested {name} for OnDemandThroughput{suffix} is outside of \
                     valid range"
                ))
            })
        };
        let read_units = side("MaxReadRequestUnits")?;
        let write_units = side("MaxWriteRequestUnits")?;
        Ok(OnDemandMaximum { read_units, write_units })
    }

    /// The source's global indexes, billed as the restored table is.
    fn unchanged(self, source: &TableDefinition) -> Result<Vec<GlobalIndexDefinition>, ApiError> {
        let billed = |index_spec: &GlobalIndexDefinition| {
            let (throughput, on_demand) =
                match self.mode() {
                    BillingMode::PayPerRequest => (None, index_spec.on_demand),
                    BillingMode::Provisioned => (
                        Some(index_spec.throughput.ok_or_else(|| {
                            missing_index_throughput_error(&index_spec.index.name)
                        })?),
                        OnDemandMaximum::default(),
                    ),
                };
            let index = index_spec.index.clone();
            Ok(GlobalIndexDefinition { index, throughput, on_demand, warm: None })
        };
        source.global_secondary_indexes().map(billed).collect()
    }
}

fn take_indexes(fields: &mut Fields, member: &str) -> Result<IndexOverrides, ApiError> {
    let Some(list) = fields.take_list(member) else { return Ok(None) };
    list.into_iter().map(Node::into_fields).map(parse_index).collect::<Result<_, _>>().map(Some)
}

fn parse_index(mut fields: Fields) -> Result<IndexOverride, ApiError> {
    let is_global = fields.shape_has_member("ProvisionedThroughput");
    Ok(IndexOverride {
        name: fields.take_text("IndexName").unwrap_or_default(),
        keys: key_schema::take_elements(&mut fields),
        projection: index_definitions::take_projection(&mut fields)?,
        throughput: if is_global { settings::take_throughput(&mut fields)? } else { None },
        on_demand: if is_global { fields.take_fields("OnDemandThroughput") } else { None },
        warm: is_global && fields.has("WarmThroughput"),
    })
}

fn local_index(specified: IndexOverride, source: &TableDefinition) -> Result<LocalIndex, ApiError> {
    let known = source.local_indexes.iter().find(|known| {
        matches_keys(&specified.keys, &(&known.schema(&source.key)).into())
            && matches_projection(&specified.projection, &known.projection)
    });
    let known = known.ok_or_else(|| no_such_index_error(&specified.name))?;
    Ok(LocalIndex { name: specified.name, ..known.clone() })
}

fn global_index(
    specified: IndexOverride,
    source: &TableDefinition,
    billing: Billing,
) -> Result<GlobalIndexDefinition, ApiError> {
    let known = source.global_secondary_indexes().find(|known| {
        matches_keys(&specified.keys, &known.index.keys)
            && matches_projection(&specified.projection, &known.index.projection)
    });
    let known = known.ok_or_else(|| no_such_index_error(&specified.name))?;
    let suffix = format!(" for index {}", specified.name);
    match (billing.mode(), specified.throughput) {
        (BillingMode::PayPerRequest, Some(_)) => return Err(billing.no_throughput(&suffix)),
        (BillingMode::Provisioned, None) => {
            return Err(missing_index_throughput_error(&specified.name));
        }
        (BillingMode::PayPerRequest, None) | (BillingMode::Provisioned, Some(_)) => {}
    }
    if specified.warm {
        return Err(validation_error(format!(
            "Invalid Request: Cannot override WarmThroughput{suffix}"
        )));
    }
    Ok(GlobalIndexDefinition {
        on_demand: billing.on_demand(specified.on_demand, known.on_demand, &suffix)?,
        index: GlobalIndex { name: specified.name, ..known.index.clone() },
        throughput: specified.throughput,
        warm: None,
    })
}

fn vector_indexes(
    specified: Option<Vec<Node>>,
    source: &TableDefinition,
) -> Result<Vec<GlobalIndexDefinition>, ApiError> {
    let known = || source.global_indexes.iter().filter(|index_spec| index_spec.index.is_vector());
    let Some(specified) = specified else { return Ok(known().cloned().collect()) };
    let matching = |node: Node| {
        let specified = vector_definitions::parse(node.into_fields(), &source.attributes)?;
        let GlobalIndex { name, keys, projection, vector } = &specified.index;
        let exists = known().map(|index_spec| &index_spec.index).any(|known| {
            (&known.keys, &known.vector) == (keys, vector)
                && matches_projection(projection, &known.projection)
        });
        if exists { Ok(specified) } else { Err(no_such_index_error(name)) }
    };
    specified.into_iter().map(matching).collect()
}

fn matches_keys(specified: &[Element], known: &KeyAttributes) -> bool {
    let partition = known.partition.iter().map(|key| (key.name.as_str(), "HASH"));
    let sort = known.sort.iter().map(|key| (key.name.as_str(), "RANGE"));
    let specified =
        specified.iter().map(|index_spec| (index_spec.name.as_str(), index_spec.kind.as_str()));
    specified.eq(partition.chain(sort))
}

/// The order of the included attributes is ignored.
fn matches_projection(specified: &IndexProjection, known: &IndexProjection) -> bool {
    match (specified, known) {
        (IndexProjection::Include(specified), IndexProjection::Include(known)) => {
            let names = |list: &[String]| list.iter().cloned().collect::<BTreeSet<_>>();
            names(specified) == names(known)
        }
        (IndexProjection::All, IndexProjection::All)
        | (IndexProjection::KeysOnly, IndexProjection::KeysOnly) => true,
        (IndexProjection::All | IndexProjection::KeysOnly | IndexProjection::Include(_), _) => {
            false
        }
    }
}

fn check_names(local: &[LocalIndex], global: &[GlobalIndexDefinition]) -> Result<(), ApiError> {
    let mut names = BTreeSet::new();
    let all = local.iter().map(|index| &index.name);
    let mut all = all.chain(global.iter().map(|index_spec| &index_spec.index.name));
    match all.find(|name| !names.insert(*name)) {
        Some(name) => Err(index_definitions::duplicate_name_error(name)),
        None => Ok(()),
    }
}

fn no_such_index_error(name: &str) -> ApiError {
    validation_error(format!(
        "Invalid Request: Index {name} does not match a secondary index that existed in the source \
         table and cannot be created during the restore operation"
    ))
}

fn missing_index_throughput_error(name: &str) -> ApiError {
    validation_error(format!(
        "Invalid Request: Must specify provisioned throughput for index {name}"
    ))
}

/// The error for a target table that already exists.
pub fn target_exists_error(target: &str, table: Option<&TableRecord>) -> ApiError {
    let restored = table.filter(|table| table.status == TableStatus::Creating);
    let restored = restored.and_then(|table| table.restore.as_ref());
    match restored.map(|restore| restore.source.backup_arn.as_deref()) {
        Some(Some(arn)) => ApiError::TableInUse(format!(
            "Table: {target} is already being restored from backup: {arn}"
        )),
        Some(None) => ApiError::TableInUse(format!("Table: {target} is already being restored")),
        None => ApiError::TableAlreadyExists(format!("Table already exists: {target}")),
    }
}
