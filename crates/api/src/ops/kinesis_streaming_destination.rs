//! Describe-, Enable-, Disable- and UpdateKinesisStreamingDestination.
//!
//! As in DynamoDB, a stream is checked only after the response, and a wrong one leads to ENABLE_FAILED.
//!
//! Tested by `kinesis.txt`, and by `tests/operations/triggers/test_kinesis.py`.

use crate::backend::{Backend, ChangeError};
use crate::errors::{self, invalid_parameter_error, table_not_found_error, validation_error};
use crate::streams::records::precision_name;
use crate::tables::table_lookup;
use meridian_control::region::{
    KinesisChange, KinesisDestination, KinesisStatus, Precision, Refusal, TableRecord,
};
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields};
use std::sync::Arc;

const PRECISION: &str = "ApproximateCreationDateTimePrecision";
const ENABLE_CONFIGURATION: &str = "EnableKinesisStreamingConfiguration";
const UPDATE_CONFIGURATION: &str = "UpdateKinesisStreamingConfiguration";

pub fn describe(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let table = take_table(backend, &mut fields)?;
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let mut list = Array::open(response.key("KinesisDataStreamDestinations"));
    if let Some(destination) = &table.own.kinesis {
        let mut entry = Object::open(list.element());
        if let Some(precision) = destination.precision {
            entry.text(PRECISION, precision_name(precision));
        }
        let status = match destination.status {
            KinesisStatus::Enabling => "ENABLING",
            KinesisStatus::Active => "ACTIVE",
            KinesisStatus::Disabling => "DISABLING",
            KinesisStatus::Disabled => "DISABLED",
            KinesisStatus::EnableFailed(_) => "ENABLE_FAILED",
        };
        entry.text("DestinationStatus", status);
        if let KinesisStatus::EnableFailed(reason) = &destination.status {
            entry.text("DestinationStatusDescription", reason);
        }
        entry.text("StreamArn", &destination.stream_arn);
        entry.close();
    }
    list.close();
    response.text("TableName", &table.name);
    response.close();
    Ok(out)
}

pub async fn enable(backend: &dyn Backend, fields: Fields) -> Result<Vec<u8>, ApiError> {
    let request = Request::take(backend, fields, ENABLE_CONFIGURATION).await?;
    let stream_arn = request.stream_arn.clone();
    let precision = request.precision;
    let change = KinesisChange::Enable { stream_arn, precision, at_ms: backend.now_ms() };
    let rule = "EnableKinesisStreamingDestination must be DISABLED or ENABLE_FAILED to perform ENABLE operation.";
    request.apply(backend, Some(change), rule, "ENABLING").await
}

pub async fn disable(backend: &dyn Backend, fields: Fields) -> Result<Vec<u8>, ApiError> {
    if fields.has(ENABLE_CONFIGURATION) {
        return Err(validation_error(format!(
            "Stream cannot be disabled using {ENABLE_CONFIGURATION} parameters"
        )));
    }
    let request = Request::take(backend, fields, ENABLE_CONFIGURATION).await?;
    let change = request
        .active()
        .map(|it| KinesisChange::SetStatus { id: it.id, status: KinesisStatus::Disabling });
    let rule = "KinesisStreamingDestination must be ACTIVE to perform DISABLE operation.";
    request.apply(backend, change, rule, "DISABLING").await
}

pub async fn update(backend: &dyn Backend, fields: Fields) -> Result<Vec<u8>, ApiError> {
    let request = Request::take(backend, fields, UPDATE_CONFIGURATION).await?;
    let Request { table, stream_arn, .. } = &request;
    let precision = request.precision.ok_or_else(|| {
        invalid_parameter_error(format!("{UPDATE_CONFIGURATION} must specify {PRECISION}"))
    })?;
    if request.active().is_some_and(|it| it.precision == Some(precision)) {
        return Err(validation_error(format!(
            "Invalid Request: Precision is already set to the desired value of {} for tableId: {}, kdsArn: {stream_arn}",
            precision_name(precision),
            crate::tables::describe::uuid_of(table.id.0)
        )));
    }
    let change = request.active().map(|it| KinesisChange::SetPrecision { id: it.id, precision });
    let rule = format!(
        "Kinesis streaming is not in ACTIVE state. Updates are only allowed in ACTIVE state. TableName: {}, kdsArn: {stream_arn}",
        table.name
    );
    request.apply(backend, change, &rule, "UPDATING").await
}

fn take_table(backend: &dyn Backend, fields: &mut Fields) -> Result<Arc<TableRecord>, ApiError> {
    let name = table_lookup::take_name(fields);
    backend.table(&name).ok_or_else(|| table_not_found_error(&name))
}

struct Request {
    table: Arc<TableRecord>,
    stream_arn: String,
    /// The member that holds the precision.
    configuration: &'static str,
    precision: Option<Precision>,
}

impl Request {
    async fn take(
        backend: &dyn Backend,
        mut fields: Fields,
        configuration: &'static str,
    ) -> Result<Request, ApiError> {
        // Refresh the catalog, because the client may have seen a newer status at another node.
        backend.catch_up().await.map_err(errors::backend_error)?;
        let name = fields.take_fields(configuration).and_then(|mut it| it.take_text(PRECISION));
        let precision = [Precision::Millisecond, Precision::Microsecond]
            .into_iter()
            .find(|it| name.as_deref() == Some(precision_name(*it)));
        let stream_arn = fields.take_text("StreamArn").unwrap_or_default();
        Ok(Request {
            table: take_table(backend, &mut fields)?,
            stream_arn,
            configuration,
            precision,
        })
    }

    fn active(&self) -> Option<&KinesisDestination> {
        self.table
            .enabled_kinesis_destination()
            .filter(|it| it.stream_arn == self.stream_arn && it.status == KinesisStatus::Active)
    }

    /// Applies a change. `rule` is the error text if `change` is `None`, or if the destination's
    /// status does not allow the change.
    async fn apply(
        &self,
        backend: &dyn Backend,
        change: Option<KinesisChange>,
        rule: &str,
        status: &str,
    ) -> Result<Vec<u8>, ApiError> {
        let wrong_state = || {
            validation_error(format!(
                "Table is not in a valid state to enable Kinesis Streaming Destination: {rule}"
            ))
        };
        backend.change_kinesis(&self.table, change.ok_or_else(wrong_state)?).await.map_err(
            |error| match error {
                ChangeError::Region(Refusal::Stale) => wrong_state(),
                error => errors::table_change_error(error, &self.table.name),
            },
        )?;
        let mut out = Vec::new();
        let mut response = Object::open(&mut out);
        response
            .text("DestinationStatus", status)
            .text("StreamArn", &self.stream_arn)
            .text("TableName", &self.table.name);
        if let Some(precision) = self.precision {
            let mut configuration = Object::open(response.key(self.configuration));
            configuration.text(PRECISION, precision_name(precision));
            configuration.close();
        }
        response.close();
        Ok(out)
    }
}
