//! Decodes a router's HTTP response, as an SDK does. The items and throttling reasons of errors are left out.

use super::RoutedResponse;
use crate::cluster::plan::REGIONS;
use meridian_router::simulation::Response;
use meridian_wire::{ApiError, CancellationReason};
use serde_json::Value;

/// The errors that a request without a signature can get, other than the cancellation of a transaction.
const ERRORS: &[fn(String) -> ApiError] = &[
    |_| ApiError::InternalServerError,
    |_| ApiError::ConditionalCheckFailed(None),
    |text| ApiError::ProvisionedThroughputExceeded(text, Vec::new()),
    |text| ApiError::Throttling(text, Vec::new()),
    |text| ApiError::Serialization(Some(text)),
    ApiError::Validation,
    ApiError::AccessDenied,
    ApiError::ResourceNotFound,
    ApiError::ResourceInUse,
    ApiError::LimitExceeded,
    ApiError::RequestLimitExceeded,
    ApiError::ItemCollectionSizeLimitExceeded,
    ApiError::TransactionConflict,
    ApiError::TransactionInProgress,
    ApiError::IdempotentParameterMismatch,
    ApiError::ReplicatedWriteConflict,
    ApiError::DuplicateItem,
    ApiError::TableNotFound,
    ApiError::TableAlreadyExists,
    ApiError::TableInUse,
    ApiError::IndexNotFound,
    ApiError::GlobalTableNotFound,
    ApiError::GlobalTableAlreadyExists,
    ApiError::ReplicaNotFound,
    ApiError::ReplicaAlreadyExists,
    ApiError::BackupNotFound,
    ApiError::BackupInUse,
    ApiError::ContinuousBackupsUnavailable,
    ApiError::PointInTimeRecoveryUnavailable,
    ApiError::InvalidRestoreTime,
    ApiError::InvalidExportTime,
    ApiError::ExportNotFound,
    ApiError::ExportConflict,
    ApiError::ImportNotFound,
    ApiError::ImportConflict,
    ApiError::PolicyNotFound,
    ApiError::TrimmedDataAccess,
    ApiError::ExpiredIterator,
    ApiError::ServiceUnavailable,
];

const CANCELLATION_CODES: [&str; 8] = [
    "None",
    "ConditionalCheckFailed",
    "DuplicateItem",
    "ItemCollectionSizeLimitExceeded",
    "ProvisionedThroughputExceeded",
    "ThrottlingError",
    "TransactionConflict",
    "ValidationError",
];

pub(super) fn decode(response: &Response) -> RoutedResponse {
    let body: Value = serde_json::from_slice(response.body()).expect("a response is JSON");
    let region = response.headers().get("x-meridian-region");
    let region = region.and_then(|region| REGIONS.iter().position(|name| region == *name));
    let result = if response.status().is_success() { Ok(body) } else { Err(error(&body)) };
    RoutedResponse { result, region }
}

fn error(body: &Value) -> ApiError {
    if let Some(reasons) = body["CancellationReasons"].as_array() {
        return ApiError::TransactionCanceled(reasons.iter().map(reason).collect());
    }
    let name = body["__type"].as_str().and_then(|it| it.rsplit('#').next());
    let text = body["message"].as_str().or(body["Message"].as_str()).unwrap_or_default();
    let mut errors = ERRORS.iter().map(|error| error(text.to_owned()));
    errors.find(|it| Some(it.row().name) == name).unwrap_or_else(|| panic!("unknown error: {body}"))
}

fn reason(reason: &Value) -> CancellationReason {
    let code = CANCELLATION_CODES.into_iter().find(|code| reason["Code"] == *code);
    CancellationReason {
        code: code.unwrap_or_else(|| panic!("unknown reason: {reason}")),
        message: reason["Message"].as_str().map(str::to_owned),
        item: None,
    }
}
