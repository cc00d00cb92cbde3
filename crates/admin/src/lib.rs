//! The admin API: its types, routes and error codes, its client, and the rules that judge a cluster's health.
//!
//! # Invariants
//!
//! - Nodes and tools share these types, and the tools read the responses of every release from 0.6.0 on.
//! - `openapi.json` is generated from the types. A test fails if it is out of date.
//!
//! Tested beside the code.

pub mod assessment;
pub mod backend;
mod body;
pub mod calls;
pub mod client;
mod cluster_model;
pub mod drill_claims;
mod error;
pub mod fault;
pub mod fill_progress;
pub mod health;
pub mod members;
pub mod metrics;
pub mod notice;
pub mod objectives;
mod open_enum;
#[cfg(test)]
mod openapi;
pub mod outages;
pub mod protection;
pub mod readiness;
pub mod tool_tables;
pub mod top;
pub mod types;

pub use body::{Body, Empty, InvalidBody};
pub use error::{ErrorCode, ErrorResponse};

/// The OpenAPI description that nodes serve at `/admin/openapi.json`.
pub static OPENAPI: &str = include_str!("../openapi.json");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_openapi_description_is_current() {
        let generated =
            format!("{:#}\n", openapi::description(&calls::all(), client::SECRET_HEADER));
        if std::env::var_os("MERIDIAN_REWRITE").is_some() {
            return std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/openapi.json"), generated)
                .unwrap();
        }
        assert!(
            generated == OPENAPI,
            "openapi.json is out of date: run this test with MERIDIAN_REWRITE=1"
        );
    }
}
