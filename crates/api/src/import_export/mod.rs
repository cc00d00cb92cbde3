//! Imports, exports and bulk puts.

pub mod bulk_puts;
pub mod echo;
pub mod exports;
pub mod filter;
pub mod imports;
pub mod jobs;
