//! Tests that start whole clusters in one process. They share one binary, because each would link the whole node.

#![cfg(test)]

mod api_tests;
mod cluster_tests;
mod legacy;
