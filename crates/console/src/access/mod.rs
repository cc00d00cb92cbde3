//! Who a browser is, and what the cluster lets it do.

pub mod credentials;
pub mod probes;
pub mod sessions;
