//! The names of a region's tables, and requests for one page of them.

use crate::monitor::snapshot::Poll;
use crate::pages::widgets::hidden_field;
use crate::visit::PageRequest;
use futures_util::future::join_all;
use maud::{Html, html};
use meridian_client::dynamo::Operation;
use meridian_client::json::list;
use serde_json::{Value, json};
use std::time::Duration;

/// A table whose description takes longer is listed without it.
const DETAIL_TIMEOUT: Duration = Duration::from_millis(500);

/// The tables that polling has found, which may be stale.
pub fn polled_tables<'v>(
    visit: &'v PageRequest,
    region: &str,
) -> impl Iterator<Item = &'v str> + use<'v> {
    let tables =
        visit.snapshot.latest_region(region).into_iter().flat_map(|view| view.tables.keys());
    // A global index is stored as a table named TABLE/INDEX.
    tables.map(String::as_str).filter(|name| !name.contains('/'))
}

pub async fn tables(visit: &PageRequest<'_>, region: &str) -> Result<Vec<String>, String> {
    // Listing thousands of tables takes one round trip for each hundred.
    let polled_names: Vec<String> = polled_tables(visit, region).map(str::to_owned).collect();
    let is_pending = visit.snapshot.regions.get(region).is_some_and(|it| it.poll == Poll::Pending);
    match visit.snapshot.latest_region(region) {
        // The last poll ran in the background, so its result can be a minute old.
        Some(_) if is_pending => Ok(list_tables(visit, region).await.unwrap_or(polled_names)),
        Some(_) => Ok(polled_names),
        None => list_tables(visit, region).await,
    }
}

/// The tables whose names contain the parameter `table`.
pub async fn matching_tables(visit: &PageRequest<'_>, region: &str) -> Result<Vec<String>, String> {
    let mut names = tables(visit, region).await?;
    let search_text = visit.parameters.text("table").trim().to_lowercase();
    names.retain(|name| name.to_lowercase().contains(&search_text));
    Ok(names)
}

async fn list_tables(visit: &PageRequest<'_>, region: &str) -> Result<Vec<String>, String> {
    let api = visit.api(region).await?;
    let mut names = Vec::new();
    let mut request = json!({});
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
pub async fn call_for_each(
    visit: &PageRequest<'_>,
    region: &str,
    tables: &[String],
    operation: Operation,
) -> Vec<Result<Value, String>> {
    let api = &visit.api(region).await;
    let calls = tables.iter().map(|table| async move {
        let api = api.as_ref()?;
        let request = json!({"TableName": table});
        let response = tokio::time::timeout(DETAIL_TIMEOUT, api.call(operation, &request)).await;
        let response =
            response.map_err(|_| format!("{} did not respond in time.", operation.name()))?;
        response.map_err(String::from)
    });
    join_all(calls.collect::<Vec<_>>()).await
}

pub fn filter_form(visit: &PageRequest, region: &str) -> Html {
    html! {
        form.row role="search" {
            (hidden_field(&[("region", region)]))
            label { "Name contains" input type="search" name="table" value=(visit.parameters.text("table")) spellcheck="false"; }
            button { "Filter" }
        }
    }
}
