//! Tests of policies and of the permissions that operations require.

pub(crate) mod access;
pub(crate) mod buckets;
pub(crate) mod policies;
