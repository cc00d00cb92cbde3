//! Decides where a request goes, and what to do after each outcome. Routers, nodes and the prediction of readiness
//! call the same functions.
//!
//! | decision | module |
//! |---|---|
//! | the region that takes a router's traffic | [`region_selector`] |
//! | the region of one request, and whether to retry, hold or redirect it | [`forwarding`] |
//! | the detour to a table's write region or read share | [`table_routes`] |
//! | the region that serves a table which another region lacks | [`homes`] |
//! | the next region after a refusal by an RPO limit or for lack of a quorum | [`resending`] |
//! | whether a node serves or forwards a request | [`node_route`] |
//! | when a request may begin, and which ones are throttled | [`admission`] |
//!
//! A router identifies a region by its index in the router's configuration.
//!
//! # Invariants
//!
//! - Every decision is a function of its inputs. Times are passed in, and nothing here does I/O.
//! - A write is sent again only if it was not sent, or if a node stated that it had no effect.
//!
//! Tested beside the code, and by the properties in `property_tests.rs`.

pub mod admission;
pub mod fencing;
pub mod forwarding;
pub mod homes;
pub mod node_route;
pub mod notice;
#[cfg(test)]
mod property_tests;
pub mod region_selector;
pub mod region_view;
pub mod resending;
pub mod table_routes;
