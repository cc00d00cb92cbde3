//! Resource policies: their validation and their canonical form.

pub(crate) mod policy_form;
pub(crate) mod resource_policy;
