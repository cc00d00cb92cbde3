//! Refuses requests that need a higher feature level than the cluster has.

use meridian_control::feature_level::Feature;
use meridian_wire::ApiError;

use crate::backend::Backend;
use crate::errors::validation_error;

pub fn require(backend: &dyn Backend, feature: Feature) -> Result<(), ApiError> {
    backend.feature_level().require(feature).map_err(|error| validation_error(error.to_string()))
}
