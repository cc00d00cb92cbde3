//! The settings that CreateTable and UpdateTable share.

use meridian_control::region::{OnDemandChange, Setting};
use meridian_control::table::{BillingMode, Encryption, StreamView, TableClass, Throughput};
use meridian_wire::{ApiError, Fields};

use crate::errors::{invalid_parameter_error, validation_error};

/// The maximum number of units of either kind (AWS: larger values are "out of bounds").
const UNITS_MAX: u64 = 1_000_000_000_000;

/// Takes `BillingMode`.
pub fn take_billing(fields: &mut Fields) -> Option<BillingMode> {
    take_billing_member(fields, "BillingMode")
}

/// Takes a billing mode under another name.
pub fn take_billing_member(fields: &mut Fields, member: &str) -> Option<BillingMode> {
    fields.take_text(member).map(|mode| match mode.as_str() {
        "PAY_PER_REQUEST" => BillingMode::PayPerRequest,
        _ => BillingMode::Provisioned,
    })
}

/// Takes `ProvisionedThroughput`.
pub fn take_throughput(fields: &mut Fields) -> Result<Option<Throughput>, ApiError> {
    take_throughput_member(fields, "ProvisionedThroughput")
}

/// Takes provisioned throughput under another name.
pub fn take_throughput_member(
    fields: &mut Fields,
    member: &str,
) -> Result<Option<Throughput>, ApiError> {
    let Some(mut throughput) = fields.take_fields(member) else { return Ok(None) };
    let read_units = take_units(&mut throughput, "ReadCapacityUnits")?;
    let write_units = take_units(&mut throughput, "WriteCapacityUnits")?;
    Ok(Some(Throughput { read_units, write_units }))
}

/// The error for provisioned billing without throughput.
pub fn throughput_required_error() -> ApiError {
    invalid_parameter_error(
        "ReadCapacityUnits and WriteCapacityUnits must both be specified when BillingMode is \
         PROVISIONED",
    )
}

/// Takes `TableClass`.
pub fn take_class(fields: &mut Fields) -> Result<Option<TableClass>, ApiError> {
    take_class_member(fields, "TableClass")
}

/// Takes a `TableClass` under another name.
pub fn take_class_member(
    fields: &mut Fields,
    member: &str,
) -> Result<Option<TableClass>, ApiError> {
    match fields.take_text(member).as_deref() {
        None => Ok(None),
        Some("STANDARD") => Ok(Some(TableClass::Standard)),
        Some("STANDARD_INFREQUENT_ACCESS") => Ok(Some(TableClass::StandardInfrequentAccess)),
        Some(_) => Err(validation_error(
            "Invalid table-class parameter provided. Please try again with a valid table-class \
             value: [STANDARD, STANDARD_INFREQUENT_ACCESS].",
        )),
    }
}

/// The operation that specifies a setting. DynamoDB's error messages differ between the two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableOperation {
    Create,
    /// UpdateTable, in which -1 removes a limit.
    Update,
}

/// The table or index to which a throughput setting applies, for error messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner<'a> {
    Table,
    Index(&'a str),
}

/// Whether a number of units is a valid throughput limit.
pub fn is_valid_limit(units: u64) -> bool {
    (1..=UNITS_MAX).contains(&units)
}

/// Parses `OnDemandThroughput`. `billing` is the table's billing mode after the request.
pub fn parse_on_demand(
    requested: Option<Fields>,
    billing: BillingMode,
    operation: TableOperation,
    owner: Owner<'_>,
) -> Result<OnDemandChange, ApiError> {
    let Some(mut maximum) = requested else { return Ok(OnDemandChange::default()) };
    let read = maximum.take_number("MaxReadRequestUnits");
    let write = maximum.take_number("MaxWriteRequestUnits");
    let named = [("MaxReadRequestUnits", read), ("MaxWriteRequestUnits", write)];
    if billing == BillingMode::Provisioned
        && let Some((name, _)) = named.iter().find(|(_, units)| units.is_some())
    {
        let table = match operation {
            TableOperation::Create => "table BillingMode is PROVISIONED.",
            TableOperation::Update => "the table BillingMode is PROVISIONED",
        };
        let index = match owner {
            Owner::Table => String::new(),
            Owner::Index(index) => format!(" for index: {index}"),
        };
        return Err(invalid_parameter_error(format!(
            "{name} for OnDemandThroughput{index} cannot be specified when {table}"
        )));
    }
    let [read_units, write_units] = named.map(|(name, units)| match (units, operation) {
        (None, _) => Ok(Setting::Keep),
        (Some(-1), TableOperation::Update) => Ok(Setting::Unset),
        (Some(units), _) => match u64::try_from(units) {
            Ok(units) if is_valid_limit(units) => Ok(Setting::Set(units)),
            Ok(_) | Err(_) => {
                let owner = match owner {
                    Owner::Table => "table".to_owned(),
                    Owner::Index(index) => format!("index : {index}"),
                };
                Err(invalid_parameter_error(format!(
                    "Requested {name} for OnDemandThroughput for {owner} is outside of valid range"
                )))
            }
        },
    });
    Ok(OnDemandChange { read_units: read_units?, write_units: write_units? })
}

/// DynamoDB's documentation of the initial throughput of an on-demand table.
const INITIAL_THROUGHPUT_URL: &str = "https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/\
                       on-demand-capacity-mode.html#on-demand-capacity-mode-initial";

/// Parses `WarmThroughput`. An omitted read or write value keeps its current setting.
pub fn parse_warm(
    requested: Option<Fields>,
    current: Throughput,
    billing: BillingMode,
    operation: TableOperation,
    owner: Owner<'_>,
) -> Result<Option<Throughput>, ApiError> {
    let Some(mut warm) = requested else { return Ok(None) };
    let owner = match owner {
        Owner::Table => "table".to_owned(),
        Owner::Index(index) => format!("index {index}"),
    };
    let too_low = |side: &str| match (operation, billing) {
        (TableOperation::Update, _) => {
            "current WarmThroughput, decreasing WarmThroughput is not supported".to_owned()
        }
        (TableOperation::Create, BillingMode::PayPerRequest) => {
            format!("initial throughput for OnDemand. See: {INITIAL_THROUGHPUT_URL}")
        }
        (TableOperation::Create, BillingMode::Provisioned) => {
            format!("{side}CapacityUnits of ProvisionedThroughput")
        }
    };
    let mut side = |side: &str, current: u64| {
        let name = &format!("{side}UnitsPerSecond");
        match warm.take_number(name) {
            None => Ok(current),
            Some(units) => match u64::try_from(units) {
                Ok(units) if units > UNITS_MAX => Err(validation_error(format!(
                    "Given value {units} for {name} is out of bounds"
                ))),
                Ok(units) if units >= current => Ok(units),
                Ok(_) | Err(_) => Err(invalid_parameter_error(format!(
                    "Requested {name} for WarmThroughput for {owner} is lower than {}",
                    too_low(side)
                ))),
            },
        }
    };
    let read_units = side("Read", current.read_units)?;
    Ok(Some(Throughput { read_units, write_units: side("Write", current.write_units)? }))
}

/// Takes a structure, and treats an empty one as absent.
pub fn take_non_empty(fields: &mut Fields, name: &str) -> Option<Fields> {
    fields.take_fields(name).filter(|structure| structure.present_names().next().is_some())
}

/// The warm throughput of a table for which none was specified (AWS: warm throughput).
pub fn default_warm(billing: BillingMode, throughput: Option<Throughput>) -> Throughput {
    match (billing, throughput) {
        (BillingMode::Provisioned, Some(throughput)) => throughput,
        (BillingMode::PayPerRequest, _) | (BillingMode::Provisioned, None) => {
            Throughput { read_units: 12_000, write_units: 4_000 }
        }
    }
}

/// The warm throughput of a table or an index, as DescribeTable reports it.
pub fn effective_warm(
    warm: Option<Throughput>,
    billing: BillingMode,
    throughput: Option<Throughput>,
) -> Throughput {
    warm.unwrap_or_else(|| default_warm(billing, throughput))
}

/// Takes `SSESpecification`.
pub fn take_encryption(fields: &mut Fields) -> Result<Setting<Encryption>, ApiError> {
    take_encryption_member(fields, "SSESpecification")
}

/// Takes an `SSESpecification` under another name.
pub fn take_encryption_member(
    fields: &mut Fields,
    member: &str,
) -> Result<Setting<Encryption>, ApiError> {
    let Some(mut requested) = fields.take_fields(member) else { return Ok(Setting::Keep) };
    let enabled = requested.take_flag("Enabled");
    let kind = requested.take_text("SSEType");
    let key = requested.take_text("KMSMasterKeyId");
    match (enabled, kind.as_deref()) {
        (_, Some("AES256")) => Err(invalid_parameter_error("SSEType AES256 is not supported")),
        (Some(false), Some(_)) => {
            Err(invalid_parameter_error("SSEType can not be specified if Enabled is false"))
        }
        (Some(false), None) if key.is_some() => {
            Err(invalid_parameter_error("KMSMasterKeyId can not be specified if Enabled is false"))
        }
        (Some(true) | None, None) if key.is_some() => {
            Err(invalid_parameter_error("SSEType KMS is required if KMSMasterKeyId is specified"))
        }
        (Some(true), _) | (None, Some(_)) => Ok(Setting::Set(Encryption { key })),
        (Some(false) | None, None) => Ok(Setting::Unset),
    }
}

/// A `StreamSpecification`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamSetting {
    /// The view type, or `None` to disable the stream.
    pub view: Option<StreamView>,
}

/// Takes `StreamSpecification`.
pub fn take_stream(
    fields: &mut Fields,
    operation: TableOperation,
) -> Result<Option<StreamSetting>, ApiError> {
    let Some(mut stream) = fields.take_fields("StreamSpecification") else { return Ok(None) };
    let enabled = stream.take_flag("StreamEnabled").unwrap_or(false);
    let view = stream.take_text("StreamViewType").map(|view| match view.as_str() {
        "KEYS_ONLY" => StreamView::KeysOnly,
        "NEW_IMAGE" => StreamView::NewImage,
        "OLD_IMAGE" => StreamView::OldImage,
        _ => StreamView::NewAndOldImages,
    });
    Err(invalid_parameter_error(match (enabled, view, operation) {
        (true, Some(_), _) | (false, None, _) => return Ok(Some(StreamSetting { view })),
        (true, None, TableOperation::Create) => {
            "Table is being created with a stream enabled, UpdateViewType is required"
        }
        (true, None, TableOperation::Update) => {
            "If stream is being enabled then UpdateViewType is required"
        }
        (false, Some(_), TableOperation::Create) => {
            "Table is being created with a stream disabled, UpdateViewType should not be specified"
        }
        (false, Some(_), TableOperation::Update) => {
            "If stream is being disabled, then UpdateViewType must not be specified"
        }
    }))
}

fn take_units(throughput: &mut Fields, name: &str) -> Result<u64, ApiError> {
    let given = throughput.take_number(name).unwrap_or_default();
    // The request's constraints guarantee a value of at least 1.
    let units = u64::try_from(given).unwrap_or_default();
    if units > UNITS_MAX {
        return Err(validation_error(format!("Given value {units} for {name} is out of bounds")));
    }
    Ok(units)
}
