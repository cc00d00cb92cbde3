//! DynamoDB's wire format: JSON, attribute values, request shapes, errors and signatures.
//!
//! # Invariants
//!
//! - This crate knows nothing about HTTP. Signature functions take the parts of a request as
//!   strings, and errors identify a fault.
//! - Client input never causes a panic or unbounded recursion.
//!
//! Tested beside the code, and by every golden transcript.

pub mod arn;
pub mod error;
pub mod json;
pub mod operation;
pub mod shape;
pub mod sigv4;
pub mod value;

pub use arn::table_name;
pub use error::{ApiError, CancellationReason, Fault, Retry, ThrottlingReason};
pub use operation::Operation;
pub use shape::{Checked, Fields, Node};
pub use value::{ValueFault, Wording, read_key_value, write_item, write_lazy_item, write_value};

impl From<shape::ReadError> for ApiError {
    fn from(error: shape::ReadError) -> Self {
        match error {
            shape::ReadError::Malformed => ApiError::Serialization(None),
            shape::ReadError::Type(text) => ApiError::Serialization(Some(text)),
        }
    }
}

/// Parses the body of a request, and validates it against the operation's constraints.
pub fn read_request(operation: Operation, body: &[u8]) -> Result<Fields, ApiError> {
    let fields = shape::read_input(operation, body)?;
    shape::check(&fields)?;
    Ok(fields)
}
