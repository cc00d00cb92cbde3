//! Parses, validates and evaluates policies in IAM's JSON language.
//!
//! A document is parsed into a [`Policy`]. An [`Identity`] is a caller together with its policies.
//! Those policies and the resource's policy decide whether a [`Request`] is allowed.
//!
//! # Invariants
//!
//! - An explicit deny overrides every allow, and anything that is not allowed is denied.
//! - An unsupported element of a document is rejected by name, never ignored. The exception is a
//!   statement that cannot match any DynamoDB or S3 action, which is skipped.
//! - The text of a denial depends on the resource's policy only if the identity's own policies
//!   allow the request, so it never reveals that a resource exists.
//!
//! Source: AWS, IAM user guide, "Policy elements" and "Policy evaluation logic"; DynamoDB developer guide,
//! "Fine-grained access control". Tested by the cases in `cases/`, which are derived from those pages, and by
//! properties over generated policies.

mod action;
mod condition;
mod context;
mod decision;
mod document;
mod effect;
mod json;
mod network;
mod operator;
mod pattern;
mod permission;
mod policy;
mod principal;
mod table_resources;
#[cfg(test)]
mod tests;
mod timestamp;
mod user;

pub use action::Action;
pub use context::{Context, Key};
pub use decision::{DenialReason, Identity, Refusal};
pub use document::PolicyError;
pub use permission::Permission;
pub use policy::{DOCUMENT_BYTES_MAX, Policy, Request};
pub use table_resources::{
    ArnMapping, IneffectiveStatement, MappedPolicy, ResourceChange, ineffective_statements,
};
pub use user::{User, check_name};
