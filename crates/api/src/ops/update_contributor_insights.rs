//! UpdateContributorInsights.

use meridian_control::region::{InsightsMode, LocalChange};
use meridian_wire::json::Object;
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::table_change_error;
use crate::tables::{insights, table_lookup};

/// Enables or disables Contributor Insights. Nodes count key accesses while it is enabled.
pub async fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let on = fields.take_text("ContributorInsightsAction").as_deref() == Some("ENABLE");
    let mode = match fields.take_text("ContributorInsightsMode").as_deref() {
        Some("THROTTLED_KEYS") => InsightsMode::ThrottledKeys,
        Some(_) | None => InsightsMode::AccessedAndThrottledKeys,
    };
    let index = fields.take_text("IndexName");
    let name = table_lookup::take_name(&mut fields);
    let mode = on.then_some(mode);
    let table = insights::find_table(backend, &name, index.as_deref())?;
    if on {
        insights::check_created(&table, index.as_deref())?;
    }
    let current = insights::setting_of(&table, index.as_deref()).and_then(|insights| insights.mode);
    let status = match (current == mode, on) {
        // Requesting the current mode changes nothing, not even the update time.
        (true, _) => insights::final_status(mode),
        (false, true) => "ENABLING",
        (false, false) => "DISABLING",
    };
    if current != mode {
        let requested = match index.clone() {
            None => LocalChange::Insights(mode),
            Some(index) => LocalChange::IndexInsights { index, mode },
        };
        let changed = backend.change_local_settings(&name, requested).await;
        changed.map_err(|error| table_change_error(error, &name))?;
    }
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    insights::write(&mut response, &table, index.as_deref(), mode, status);
    response.close();
    Ok(out)
}
