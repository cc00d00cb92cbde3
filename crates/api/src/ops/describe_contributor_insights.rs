//! DescribeContributorInsights.

use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::tables::{insights, table_lookup};

/// The rule list is always empty, because rules belong to CloudWatch.
pub fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let index = fields.take_text("IndexName");
    let name = table_lookup::take_name(&mut fields);
    let table = insights::find_table(backend, &name, index.as_deref())?;
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let insights = insights::setting_of(&table, index.as_deref());
    let mode = insights.and_then(|insights| insights.mode);
    let reported_mode = mode.or(insights.and_then(|insights| insights.last_mode));
    insights::write(
        &mut response,
        &table,
        index.as_deref(),
        reported_mode,
        insights::final_status(mode),
    );
    if let Some(insights) = insights {
        Array::open(response.key("ContributorInsightsRuleList")).close();
        response.seconds("LastUpdateDateTime", insights.changed_ms);
    }
    response.close();
    Ok(out)
}
