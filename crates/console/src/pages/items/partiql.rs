//! Runs a PartiQL statement. The user must type the table's name to confirm an update or a deletion.

use super::results::{self, ITEMS_PER_PAGE};
use super::select;
use crate::pages::layout::{Page, Section};
use crate::pages::widgets::{Tone, action_form, command, notice, region_tabs};
use crate::visit::{PageRequest, Refusal};
use maud::{Html, html};
use meridian_client::dynamo::Operation;
use meridian_client::json::list;
use meridian_expression::partiql::Statement;
use serde_json::json;

pub fn form(visit: &PageRequest) -> Result<Page, Refusal> {
    let example = format!("SELECT * FROM \"{}\"", visit.parameters.get("table").unwrap_or("table"));
    page(visit, &example, None, html! {})
}

pub async fn run(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    // Browsers send CRLF for every line break.
    let text = visit.parameters.text("statement").replace("\r\n", "\n");
    let statement = match Statement::parse(&text, &[]) {
        Ok(statement) => statement,
        Err(error) => {
            return Ok(page(visit, &text, None, html! {})?.with_error(error.to_string().into()));
        }
    };
    let is_destructive = matches!(statement, Statement::Update(_) | Statement::Delete(_));
    if is_destructive && visit.parameters.text("confirm").trim() != statement.table() {
        return page(visit, &text, Some(statement.table()), html! {});
    }
    match execute(visit, &text, &statement).await {
        Ok(result) => page(visit, &text, None, result),
        Err(refusal) => Ok(page(visit, &text, None, html! {})?.with_error(refusal)),
    }
}

async fn execute(
    visit: &PageRequest<'_>,
    text: &str,
    statement: &Statement,
) -> Result<Html, Refusal> {
    let region = visit.region("region")?;
    let mut request = json!({"Statement": text});
    if let Some(token) = visit.parameters.get("next") {
        request["NextToken"] = json!(token);
    }
    let api = visit.api(region).await?;
    let call = async {
        match statement.reads() {
            true => select::page(&api, request.clone()).await,
            false => api.call(Operation::ExecuteStatement, &request).await,
        }
    };
    let (response, description) = tokio::join!(call, api.describe(statement.table()));
    let response = response?;
    let items = list(&response, "Items");
    Ok(html! {
        section.card {
            @if !statement.reads() { (notice(Tone::Good, html! { p { "The statement was executed." } })) }
            @if statement.reads() || !items.is_empty() { (results::table(region, &description.unwrap_or_default(), items)) }
            @if let Some(token) = response["NextToken"].as_str() {
                @if items.len() < ITEMS_PER_PAGE { p { "Only part of the table has been scanned. The next page continues the scan." } }
                (action_form(visit, "statement", &[("region", region), ("statement", text), ("next", token)], html! { button { "Next page" } }))
            }
            (command(&api.command(Operation::ExecuteStatement, &request)))
        }
    })
}

fn page(
    visit: &PageRequest,
    statement: &str,
    confirmation: Option<&str>,
    result: Html,
) -> Result<Page, Refusal> {
    let region = visit.chosen_region()?;
    let table = visit.parameters.text("table");
    let content = html! {
        div.card.stack {
            label.wide { "Statement" textarea name="statement" rows="4" required spellcheck="false" { (statement) } }
            @if let Some(name) = confirmation {
                label {
                    span.value { "This changes or deletes an item. To confirm, type " strong { (name) } }
                    input name="confirm" required autofocus autocomplete="off" spellcheck="false";
                }
            }
            div.row { button.(if confirmation.is_some() { "danger" } else { "primary" }) { "Run" } }
        }
    };
    let body = html! {
        (region_tabs(visit, "/partiql", region, &[("table", table)]))
        (action_form(visit, "statement", &[("region", region), ("table", table)], content))
        (result)
    };
    Ok(Page::new(Section::Items, "PartiQL", body))
}
