//! Finds the table, or the stream of one, that a `ResourceArn` names.
//!
//! Any region of the cluster is accepted, because applications still name the old region after a
//! failover.
//!
//! Tested by `tags.txt` and `resource_policy.txt`.

use std::sync::Arc;

use meridian_control::region::{ResourcePolicy, TableRecord};
use meridian_wire::arn::{arn_region, is_of_other_account};
use meridian_wire::{ApiError, Fields, table_name};

use crate::backend::{Backend, ChangeError};
use crate::errors::{
    invalid_parameter_error, table_change_error, table_not_found_error, validation_error,
};
use crate::policies::resource_policy;

/// The kind of operation on a resource. Each kind has its own error messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceAspect {
    Tags,
    Policy,
}

/// The table or stream that an ARN names.
pub struct Resource {
    /// The ARN, as it was given.
    pub arn: String,
    pub table: Arc<TableRecord>,
    /// The stream label, if the ARN names a stream.
    pub stream: Option<String>,
}

/// Takes `ResourceArn` out of a request. Streams have policies and no tags.
pub fn take(
    backend: &dyn Backend,
    fields: &mut Fields,
    aspect: ResourceAspect,
) -> Result<Resource, ApiError> {
    let arn = fields.take_text("ResourceArn").unwrap_or_default();
    if !arn.starts_with("arn:") {
        return Err(invalid_parameter_error(format!("ARNs must start with 'arn:': {arn}")));
    }
    if arn_region(&arn).is_some_and(|region| !backend.has_region(region)) {
        return Err(match aspect {
            ResourceAspect::Tags => validation_error(format!(
                "Invalid TableArn: Invalid ResourceArn provided as input {arn}"
            )),
            ResourceAspect::Policy => {
                invalid_parameter_error(format!("Invalid resource Arn: {arn}"))
            }
        });
    }
    if matches!(aspect, ResourceAspect::Policy) && is_of_other_account(&arn) {
        return Err(validation_error(
            "This action is only supported by accounts that match the resource owner’s account.",
        ));
    }
    let (name, stream) = match table_name(&arn).split_once('/') {
        None if table_name(&arn) == arn => return Err(not_dynamodb_arn_error(&arn)),
        None => (table_name(&arn), None),
        Some((_, rest)) if rest.starts_with("backup/") => return Err(not_dynamodb_arn_error(&arn)),
        Some((name, rest)) => match (rest.strip_prefix("stream/"), aspect) {
            (Some(label), ResourceAspect::Policy) => (name, Some(label.to_owned())),
            (Some(_), ResourceAspect::Tags) | (None, _) => {
                return Err(invalid_parameter_error(format!(
                    "Invalid resource arn provided, only table or stream is accepted. Provided \
                     resource arn: {arn}"
                )));
            }
        },
    };
    let table = backend.table(name).ok_or_else(|| not_found_error(&arn, name, aspect))?;
    if let Some(label) = &stream
        && !table.streams.iter().any(|known| known.label() == *label)
    {
        return Err(ApiError::ResourceNotFound(format!(
            "Requested resource not found: Stream: {label} not found for Table: {name}"
        )));
    }
    Ok(Resource { arn, table, stream })
}

impl Resource {
    /// Converts the error of a change to this resource.
    pub fn change_error(&self, error: ChangeError, aspect: ResourceAspect) -> ApiError {
        match table_change_error(error, &self.table.name) {
            ApiError::ResourceNotFound(_) => not_found_error(&self.arn, &self.table.name, aspect),
            ApiError::PolicyNotFound(_) => resource_policy::not_found_error(&self.arn),
            other => other,
        }
    }

    pub fn policy(&self) -> Option<&ResourcePolicy> {
        self.table.own.policy_of(self.stream.as_deref())
    }
}

fn not_dynamodb_arn_error(arn: &str) -> ApiError {
    invalid_parameter_error(format!("Provided Arn is not a DynamoDB resource arn: {arn}"))
}

fn not_found_error(arn: &str, table: &str, aspect: ResourceAspect) -> ApiError {
    match aspect {
        ResourceAspect::Policy => table_not_found_error(table),
        ResourceAspect::Tags => ApiError::ResourceNotFound(format!(
            "Requested resource not found: ResourceArn: {arn} not found"
        )),
    }
}
