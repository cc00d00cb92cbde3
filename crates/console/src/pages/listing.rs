//! The names of a region's tables, and requests for one page of them.

use crate::monitor::snapshot::Poll;
use crate::pages::widgets::hidden;
use crate::visit::Visit;
use futures_util::future::join_all;
use maud::{Markup, html};
use meridian_client::dynamo::Operation;
use meridian_client::json::list;
use serde_json::{Value, json};
use std::time::Duration;

/// A table whose description takes longer is listed without it.
const DETAIL_TIMEOUT: Duration = Duration::from_millis(500);

/// The tables that polling has found, which may be stale.
pub fn polled<'v>(visit: &'v Visit, region: &str) -> impl Iterator<Item = &'v str> + use<'v> {
    let tables =
        visit.snapshot.latest_region(region).into_iter().flat_map(|view| view.tables.keys());
    // A global index is stored as a table named TABLE/INDEX.
    tables.map(String::as_str).filter(|name| !name.contains('/'))
}

/// The tables whose names contain the parameter `table`.
pub async fn matching(visit: &Visit<'_>, region: &str) -> Result<Vec<String>, String> {
    // Listing thousands of tables takes one round trip for each hundred.
    let known: Vec<String> = polled(visit, region).map(str::to_owned).collect();
    let is_pending = visit.snapshot.regions.get(region).is_some_and(|it| it.poll == Poll::Pending);
    let mut names = match visit.snapshot.latest_region(region) {
        // The last poll was a background one, and can be a minute old.
        Some(_) if is_pending => listed(visit, region).await.unwrap_or(known),
        Some(_) => known,
        None => listed(visit, region).await?,
    };
    let wanted = visit.parameters.text("table").trim().to_lowercase();
    names.retain(|name: &String| name.to_lowercase().contains(&wanted));
    Ok(names)
}

async fn listed(visit: &Visit<'_>, region: &str) -> Result<Vec<String>, String> {
    let (api, mut names, mut request) = (visit.api(region).await?, Vec::new(), json!({}));
    loop {
        let response = api.call(Operation::ListTables, &request).await?;
        names.extend(
            list(&response, "TableNames").iter().filter_map(Value::as_str).map(str::to_owned),
        );
        match response.get("LastEvaluatedTableName") {
            Some(last) => request = json!({"ExclusiveStartTableName": last}),
            None => return Ok(names),
        }
    }
}

/// Performs an operation whose only parameter is `TableName` for each table.
pub async fn ask_each(
    visit: &Visit<'_>,
    region: &str,
    tables: &[String],
    operation: Operation,
) -> Vec<Result<Value, String>> {
    let api = &visit.api(region).await;
    let calls = tables.iter().map(|table| async move {
        let (api, request) = (api.as_ref()?, json!({"TableName": table}));
        let response = tokio::time::timeout(DETAIL_TIMEOUT, api.call(operation, &request)).await;
        let response =
            response.map_err(|_| format!("{} did not respond in time.", operation.name()))?;
        response.map_err(String::from)
    });
    join_all(calls.collect::<Vec<_>>()).await
}

pub fn filter_form(visit: &Visit, region: &str) -> Markup {
    html! {
        form.row role="search" {
            (hidden(&[("region", region)]))
            label { "Name contains" input type="search" name="table" value=(visit.parameters.text("table")) spellcheck="false"; }
            button { "Filter" }
        }
    }
}
