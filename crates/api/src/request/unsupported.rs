//! DynamoDB features that are not implemented yet. They are rejected, never faked.
//!
//! `docs/reference/compatibility.md` lists the same.

use meridian_wire::{ApiError, Fields};

/// Refuses a request that uses one of the named parameters.
pub fn reject_parameters(fields: &Fields, names: &[&str]) -> Result<(), ApiError> {
    match names.iter().find(|name| fields.has(name)) {
        None => Ok(()),
        Some(name) => Err(parameter_error(name)),
    }
}

pub fn parameter_error(name: &str) -> ApiError {
    ApiError::Validation(format!("The parameter {name} is not supported by this server."))
}
