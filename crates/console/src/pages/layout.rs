//! The frame of every page: navigation, the cluster's health, and the result of the last action.
//!
//! The script replaces each element that has `data-live` with its counterpart from the page's refresh URL.
//!
//! Tested by `tests/console`.

use super::widgets::{Tone, badge, cluster_state, command, error, hidden_field, notice};
use crate::access::credentials::Principal;
use crate::options::Source;
use crate::visit::{PageRequest, Refusal};
use http::StatusCode;
use maud::{DOCTYPE, Html, html};
use std::path::Path;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    Overview,
    Nodes,
    Tables,
    Items,
    Requests,
    Replication,
    Readiness,
    Backups,
    Drills,
    Operations,
    Events,
    Other,
}

const NAVIGATION: &[(Section, &str, &str)] = &[
    (Section::Overview, "Overview", "/"),
    (Section::Nodes, "Nodes", "/nodes"),
    (Section::Tables, "Tables", "/tables"),
    (Section::Items, "Items", "/items"),
    (Section::Requests, "Requests", "/requests"),
    (Section::Replication, "Replication", "/replication"),
    (Section::Readiness, "Readiness", "/readiness"),
    (Section::Backups, "Backups", "/backups"),
    (Section::Drills, "Drills", "/drills"),
    (Section::Operations, "Operations", "/operations"),
    (Section::Events, "Events", "/events"),
];

pub struct Page {
    section: Section,
    title: String,
    /// The controls beside the title.
    controls: Html,
    body: Html,
    /// The URL of the live elements, and the interval in seconds.
    refresh: (String, u8),
    error: Option<Refusal>,
}

impl Page {
    pub fn new(section: Section, title: impl Into<String>, body: Html) -> Page {
        Page {
            section,
            title: title.into(),
            controls: html! {},
            body,
            refresh: ("/badge".to_owned(), 2),
            error: None,
        }
    }

    pub fn of_refusal(refusal: Refusal) -> Page {
        let title = match refusal.status {
            StatusCode::FORBIDDEN => "Not permitted",
            StatusCode::NOT_FOUND => "Not found",
            _ => "The request failed",
        };
        Page::new(Section::Other, title, html! {}).with_error(refusal)
    }

    pub fn with_controls(self, controls: Html) -> Page {
        Page { controls, ..self }
    }

    pub fn with_error(self, refusal: Refusal) -> Page {
        Page { error: Some(refusal), ..self }
    }

    /// Makes the page refresh its live elements from its own URL, with the `extra` fields added.
    pub fn live(self, visit: &PageRequest, interval_s: u8, extra: &[(&str, &str)]) -> Page {
        Page { refresh: (visit.parameters.link_with(visit.path, extra), interval_s), ..self }
    }

    pub fn status(&self) -> StatusCode {
        self.error.as_ref().map_or(StatusCode::OK, |refusal| refusal.status)
    }
}

pub fn head(title: &str) -> Html {
    html! {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width, initial-scale=1";
            title { (title) " · Meridian" }
            link rel="icon" href="/icon.svg";
            link rel="stylesheet" href="/chart.css";
            link rel="stylesheet" href="/console.css";
            script src="/console.js" {}
        }
    }
}

pub fn render(visit: &PageRequest, page: &Page) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            (head(&page.title))
            body data-refresh=(page.refresh.0) data-interval=(page.refresh.1) {
                a.skip href="#main" { "Skip to the content" }
                (header(visit, page.section))
                main #main {
                    div #offline hidden { (notice(Tone::Bad, html! { p {} })) }
                    div.title { h1 { (page.title) } div.row { (page.controls) } }
                    @if let Some(refusal) = &page.error { (error(&refusal.message)) }
                    @if let Some(job) = visit.job("done") {
                        (notice(Tone::Good, html! { p { "Done: " (job.description.title) } (command(&job.description.command)) }))
                    }
                    (page.body)
                }
            }
        }
    }
}

fn header(visit: &PageRequest, current: Section) -> Html {
    html! {
        header {
            a.brand href="/" { img src="/icon.svg" alt="" width="22" height="22"; span { "Meridian" small #cluster { (cluster_name(visit)) } } }
            nav aria-label="Sections" {
                @for (section, name, href) in NAVIGATION.iter().copied() {
                    a href=(href) aria-current=[(section == current).then_some("page")] { (name) }
                }
            }
            div.row {
                (health_badge(visit))
                button #menu type="button" aria-expanded="false" { "Menu" }
                button #theme type="button" hidden { "Theme" }
                @if let Principal::Key(id) = &visit.credentials().principal {
                    form method="post" action="/sign-out" {
                        (hidden_field(&[("csrf", &visit.session.csrf_token)]))
                        button title=(id) { "Sign out" }
                    }
                }
            }
        }
    }
}

/// What distinguishes this cluster from others: its kind, or the place of its cluster file.
fn cluster_name(visit: &PageRequest) -> String {
    match &visit.app.options.source {
        Source::Node { .. } => "development node".to_owned(),
        Source::File(_) if visit.snapshot.cluster.control.is_some() => "playground".to_owned(),
        Source::File(file) => {
            let absolute = std::path::absolute(file).unwrap_or_default();
            let directory = absolute.parent().and_then(Path::file_name).unwrap_or_default();
            Path::new(directory).join(file.file_name().unwrap_or_default()).display().to_string()
        }
    }
}

pub fn health_badge(visit: &PageRequest) -> Html {
    html! {
        a #health data-live href="/" {
            @if visit.may_read {
                @let (tone, label) = cluster_state(visit.health());
                (badge(tone, &label))
            }
        }
    }
}
