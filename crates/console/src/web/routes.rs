//! Maps the requests of a session to pages and actions.

use super::guard::REPORT_POLICY;
use super::response::{html, redirect};
use crate::pages::layout::{self, Page};
use crate::pages::{self, backups, drills, items, tables};
use crate::visit::{PageRequest, Refusal};
use crate::{actions, reports};
use http::{HeaderValue, StatusCode, header};
use meridian_server::listener::HttpResponse;

/// Replaces the opening tag of a report's body.
const REPORT_BODY: &str = r#"<body><p><a href="/drills">← Back to the console</a></p>"#;

pub async fn get(visit: &PageRequest<'_>) -> HttpResponse {
    let page = match visit.path {
        "/" if !visit.may_read => return redirect("/tables"),
        "/" => pages::overview::page(visit),
        "/badge" => return html(StatusCode::OK, layout::health_badge(visit).into_string()),
        "/nodes" => pages::nodes::page(visit),
        "/node" => pages::history::node(visit),
        "/events" => pages::events::page(visit),
        "/operations" => pages::operations::page(visit).await,
        "/requests" => pages::requests::page(visit).await,
        "/requests/keys" => pages::requests::keys(visit).await,
        "/tables" => tables::page(visit).await,
        "/tables/new" => tables::create_form(visit),
        "/table" => tables::detail::page(visit).await,
        "/table/history" => pages::history::table(visit),
        "/items" => items::page(visit).await,
        "/item" => items::item::page(visit).await,
        "/item/edit" => items::editor::page(visit).await,
        "/partiql" => items::partiql::form(visit),
        "/replication" => pages::replication::page(visit).await,
        "/readiness" => pages::readiness::page(visit).await,
        "/backups" => backups::page(visit).await,
        "/backups/new" => backups::forms::create(visit),
        "/backups/restore" => backups::forms::restore(visit).await,
        "/backups/rewind" => backups::rewind::form(visit).await,
        "/drills" => drills::page(visit).await,
        "/job" => drills::job::page(visit),
        "/runbook" => pages::runbook::page(visit.parameters.text("name")),
        "/report" => match report(visit).await {
            Ok(response) => return response,
            Err(refusal) => Err(refusal),
        },
        path => match path.strip_prefix("/review/") {
            Some(action) => pages::review::page(visit, action).await,
            None => Err(Refusal::not_found("There is no such page.")),
        },
    };
    respond(visit, page)
}

/// Handles a submitted form. The caller has checked the CSRF token.
pub async fn post(visit: &PageRequest<'_>) -> HttpResponse {
    let action = visit.path.strip_prefix("/do/").unwrap_or_default();
    let performed = match action {
        "statement" => return respond(visit, items::partiql::run(visit).await),
        "stop-drill" => actions::stop_drill(visit).await,
        "start-sample" => actions::start_sample(visit).await,
        "stop-sample" => actions::stop_sample(visit),
        _ => async { actions::perform(visit, &actions::plan(visit, action).await?).await }.await,
    };
    let refusal = match performed {
        Ok(next) => return redirect(&next),
        Err(refusal) => refusal,
    };
    // The form is shown again with what the user entered.
    let form = match action {
        "create-table" => tables::create_form(visit),
        "save-item" => items::editor::submitted_form(visit),
        "create-backup" => backups::forms::create(visit),
        "preview-rewind" => backups::rewind::form(visit).await,
        "restore" => backups::forms::restore(visit).await,
        _ => pages::review::page(visit, action).await,
    };
    let page = match form {
        Ok(page) => Ok(page.with_error(refusal)),
        Err(_) => Err(refusal),
    };
    respond(visit, page)
}

fn respond(visit: &PageRequest, page: Result<Page, Refusal>) -> HttpResponse {
    let page = page.unwrap_or_else(Page::of_refusal);
    html(page.status(), layout::render(visit, &page).into_string())
}

async fn report(visit: &PageRequest<'_>) -> Result<HttpResponse, Refusal> {
    visit.require_read()?;
    let root = visit.app.options.reports.clone();
    let name = visit.parameters.text("name").to_owned();
    let content =
        tokio::task::spawn_blocking(move || reports::html(&root, &name)).await.ok().flatten();
    let content = content.ok_or_else(|| Refusal::not_found("There is no such report."))?;
    let mut response = html(StatusCode::OK, content.replacen("<body>", REPORT_BODY, 1));
    response
        .headers_mut()
        .insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(REPORT_POLICY));
    Ok(response)
}
