//! Replication lag, conflicts and stranded writes.
//!
//! Tested by `tests/console`.

mod conflicts;
mod stranded;

use super::charts::{self, Span, WIDE};
use super::format::or_unknown;
use super::layout::{Page, Section};
use super::widgets;
use crate::monitor::history::{Metric, Scope};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use maud::{Html, html};
use meridian_client::readable;

pub async fn page(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    visit.require_read()?;
    // Reading conflicts is recorded in the audit log, so a refresh omits them.
    let is_refresh = visit.parameters.get("refresh").is_some();
    let details = match is_refresh {
        true => html! {},
        false => match visit.require_operate().await {
            Ok(()) => {
                let (conflicts, stranded) =
                    tokio::join!(conflicts::section(visit), stranded::section(visit));
                html! { (conflicts) (stranded) }
            }
            Err(refusal) => {
                html! { section.card { h2 { "Conflicts and stranded writes" } (widgets::empty_state(&refusal.message)) } }
            }
        },
    };
    let span = Span::from_parameters(visit, Span::MINUTE);
    let body = html! {
        section.card {
            div.title { h2 { "Lag" } (span.tabs(visit)) }
            div #lag data-live { (lag(visit, span)) }
        }
        (details)
    };
    Ok(Page::new(Section::Replication, "Replication", body).live(visit, 2, &[("refresh", "lag")]))
}

fn lag(visit: &PageRequest, span: Span) -> Html {
    let lines = visit.app.monitor.with_history(|history| {
        charts::series_by_subject(Scope::Link, history.subjects(Scope::Link), Metric::Lag)
    });
    let links = visit
        .snapshot
        .region_names()
        .into_iter()
        .filter_map(|target| Some((target, visit.snapshot.latest_region(target)?)));
    let links: Vec<_> = links
        .flat_map(|(target, view)| view.lag_ms.iter().map(move |lag| (target, view, lag)))
        .collect();
    if links.is_empty() && visit.snapshot.regions.values().any(|region| region.latest().is_none()) {
        return widgets::empty_state("The lag is unknown, because a region has not responded.");
    } else if links.is_empty() {
        return widgets::empty_state(
            "No table has a replica in another region. Protect a table on its page to add one.",
        );
    }
    let rows = html! {
        @for (target, view, (origin, lag_ms)) in links {
            @let slowest = view.tables.iter().find(|(_, table)| table.lag_ms.get(origin) == Some(lag_ms));
            tr.stale[visit.snapshot.region(target).is_none()] {
                td { (origin) }
                td { (target) (widgets::stale_badge(visit, target)) }
                td.number { (or_unknown(*lag_ms, readable::lag)) }
                td.value { @if let Some((name, _)) = slowest { a href=(link("/table", &[("region", target), ("table", name)])) { (name) } } }
            }
        }
    };
    html! {
        p.dim { "Every write that is older than the lag has arrived. An idle table is caught up although its lag is about a second, because it reports its progress only at intervals. The lag grows while the source region is unreachable." }
        (charts::recent_chart(visit, span, "Lag of the slowest table", "ms", WIDE, &lines))
        (widgets::table("Lag", &["From", "To", "#Lag", "Slowest table"], rows))
    }
}
