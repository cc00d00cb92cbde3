//! The runbooks of `docs/operations`, embedded so that they are available during an outage.

use super::layout::{Page, Section};
use crate::parameters::link;
use crate::visit::Refusal;
use maud::{Html, html};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

macro_rules! runbooks {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../docs/operations/", $name, ".md")))),*]
    };
}

/// The pages of every `Runbook`.
const RUNBOOKS: &[(&str, &str)] = &runbooks!(
    "backups",
    "degraded",
    "differences",
    "disk-full",
    "drill-production",
    "encryption",
    "evacuate-region",
    "failback",
    "first-cluster",
    "lost-node",
    "lost-region",
    "maintenance",
    "new-region",
    "refused-access-keys",
    "restore",
    "router-problems",
    "triggers"
);

fn find(name: &str) -> Option<&'static str> {
    RUNBOOKS.iter().find(|(page, _)| *page == name).map(|(_, markdown)| *markdown)
}

pub fn page(name: &str) -> Result<Page, Refusal> {
    let markdown = find(name).ok_or_else(|| Refusal::not_found("There is no such runbook."))?;
    let (heading, text) = markdown.split_once('\n').unwrap_or_default();
    let body = html! {
        article.card.prose { (Html::from_already_escaped(render(text))) }
        p.dim { "This is " code { "docs/operations/" (name) ".md" } " of this release." }
    };
    Ok(Page::new(Section::Other, heading.trim_start_matches("# "), body))
}

/// Links to pages that are not embedded become plain text.
fn render(markdown: &str) -> String {
    let mut is_linked = false;
    let events =
        Parser::new_ext(markdown, Options::ENABLE_TABLES).filter_map(|event| match event {
            Event::Start(Tag::Link { link_type, dest_url, title, id }) => {
                let name = dest_url
                    .split_once(".md")
                    .map(|(name, _)| name)
                    .filter(|name| find(name).is_some());
                is_linked = name.is_some();
                let dest_url = link("/runbook", &[("name", name?)]).into();
                Some(Event::Start(Tag::Link { link_type, dest_url, title, id }))
            }
            Event::End(TagEnd::Link) if !is_linked => None,
            Event::Start(Tag::Image { .. })
            | Event::End(TagEnd::Image)
            | Event::Html(_)
            | Event::InlineHtml(_) => None,
            other => Some(other),
        });
    let mut html = String::new();
    pulldown_cmark::html::push_html(&mut html, events);
    html
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_runbook_for_maintenance_is_embedded() {
        assert!(find("maintenance").is_some());
    }

    #[test]
    fn only_embedded_pages_are_linked() {
        let html =
            render("[a](failback.md#steps) [b](../reference/cli.md) [c](https://example.com)");
        assert_eq!(html, "<p><a href=\"/runbook?name=failback\">a</a> b c</p>\n");
    }
}
