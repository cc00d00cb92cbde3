//! The overview: the state of the cluster and its next step, the regions, and live traffic.
//!
//! Tested by `tests/console`.

mod diagram;
mod status;

use super::charts::{self, HALF, Span, WIDE};
use super::drills::{job, region_buttons};
use super::format::{self, count, or_unknown};
use super::layout::{Page, Section};
use super::tables::condition;
use super::widgets::{self, action_form, command, review_button};
use crate::monitor::health::Verdict;
use crate::monitor::history::{Metric, Scope};
use crate::parameters::link;
use crate::scenarios::REGION_LOSS;
use crate::visit::{PageRequest, Refusal};
use maud::{Html, html};
use meridian_admin::health::problems;
use meridian_drill::workload::sample::TABLE as SAMPLE_TABLE;
use std::time::Duration;

/// How long the result of a drill stays on the overview.
const DRILL_SHOWN_FOR: Duration = Duration::from_secs(600);

pub fn page(visit: &PageRequest) -> Result<Page, Refusal> {
    visit.require_read()?;
    let span = Span::from_parameters(visit, Span::MINUTE);
    let body = html! {
        div.overview {
            div.stack {
                section.card #problems data-live { (status::card(visit)) }
                section.card #conditions data-live { (condition::summary(visit)) }
                div #drill data-live { (recent_drill(visit)) }
            }
            div.stack {
                section.card {
                    h2 { "Regions" }
                    div.regions {
                        div.wide-only #diagram data-live { (diagram::draw(visit)) }
                        div.columns #region-actions data-live {
                            @for name in visit.snapshot.region_names() {
                                div { div.narrow-only { (diagram::region_text(visit, name)) } div.row { (region_actions(visit, name)) } }
                            }
                        }
                    }
                }
                div #sample data-live { (sample(visit)) }
            }
        }
        section.card {
            div.title { h2 { "Traffic" } (span.tabs(visit)) }
            div #traffic data-live { (traffic(visit, span)) }
        }
        section.card #faults data-live { (faults(visit)) }
    };
    Ok(Page::new(Section::Overview, "Overview", body).live(visit, 1, &[]))
}

/// Offers the playground's sample table and its traffic.
fn sample(visit: &PageRequest) -> Html {
    let Some(sample) = &visit.app.options.sample else { return html! {} };
    html! {
        section.card {
            h2 { "Sample table" }
            @if sample.is_running() {
                p { "A few reads and writes per second go to the table " a href=(link("/table", &[("table", SAMPLE_TABLE)])) { (SAMPLE_TABLE) } "." }
                (action_form(visit, "stop-sample", &[], html! { button { "Stop the traffic" } }))
            } @else {
                p { "The playground can fill a table named " (SAMPLE_TABLE) " and send it light traffic, so that you have something to browse, protect and fail over." }
                (action_form(visit, "start-sample", &[], html! { button { "Start the sample" } }))
            }
        }
    }
}

fn recent_drill(visit: &PageRequest) -> Html {
    let drill = visit.jobs().into_iter().find(|job| job.is_drill());
    let drill = drill.filter(|job| {
        job.progress.borrow().end.as_ref().is_none_or(|end| end.at.elapsed() < DRILL_SHOWN_FOR)
    });
    html! {
        @if let Some(drill) = drill {
            section.card {
                div.title { h2 { a href=(link("/job", &[("id", &drill.id.to_string())])) { (drill.description.title) } } (job::state(&drill)) }
                (job::event_list(&drill))
                details { summary.dim { "Command line" } (command(&drill.description.command)) }
            }
        } @else if visit.app.options.is_playground && visit.snapshot.regions.len() > 1 && visit.health().verdict != Verdict::Unhealthy {
            section.card {
                h2 { "Watch a region fail" }
                p {
                    "Click " strong { "Kill" } " below the region that has the traffic. A drill starts a load, kills the region's nodes, "
                    "waits for the failover and brings the region back. It then accounts for every write."
                }
            }
        }
    }
}

fn region_actions(visit: &PageRequest, name: &str) -> Html {
    let snapshot = &visit.snapshot;
    // While a region is out of service, the next step is the only action.
    let health = visit.health();
    let is_normal = health.summary.regions.iter().all(|region| region.condition.is_normal());
    // The drill measures a failover, so it refuses a standby region, and a cluster that is not healthy.
    let can_kill = visit.app.options.is_playground
        && snapshot.regions.len() > 1
        && snapshot.drill_region() == Some(name)
        && health.verdict == Verdict::Healthy;
    let fields = [("scenario", REGION_LOSS), ("region", name), ("watch", "overview")];
    html! {
        // A running drill restores the regions itself.
        @if is_normal && visit.app.jobs.running_drill().is_none() {
            @if can_kill {
                (action_form(visit, "drill", &fields, html! {
                    button.danger title="Kills every node of the region under load, and then restarts the region" { "Kill" span.unseen { " " (name) } }
                }))
            }
            (region_buttons(visit, name))
        }
    }
}

fn traffic(visit: &PageRequest, span: Span) -> Html {
    let rates = visit.snapshot.rates(None);
    let latency = |quantile| {
        or_unknown(
            rates.as_ref().and_then(|rates| rates.latency_ms(quantile)),
            format::milliseconds,
        )
    };
    let latencies = [("median", Metric::MedianLatency), ("99th percentile", Metric::TailLatency)];
    let errors =
        [("refused (4xx)", Metric::Refused), ("failed (5xx, not delivered)", Metric::Failed)];
    let [latencies, errors] =
        [latencies, errors].map(|lines| charts::series_by_metric(Scope::Cluster, "", &lines));
    html! {
        dl.figures {
            div { dt { "Requests/s" } dd { (or_unknown(rates.as_ref(), |rates| count(rates.all))) } }
            div { dt { "Median latency" } dd { (latency(0.5)) } }
            div { dt { "99th percentile" } dd { (latency(0.99)) } }
            div { dt { "Failed requests/s at nodes" } dd { (or_unknown(rates.as_ref(), |rates| count(rates.failed))) } }
        }
        (charts::recent_chart(visit, span, "Throughput", "requests/s", WIDE, &charts::requests_by_region(visit)))
        div.halves {
            (charts::recent_chart(visit, span, "Latency", "ms", HALF, &latencies))
            (charts::recent_chart(visit, span, "Errors", "requests/s", HALF, &errors))
        }
    }
}

fn faults(visit: &PageRequest) -> Html {
    let faults = visit.snapshot.faults();
    let rows = html! {
        @for active in &faults {
            tr {
                td { (active.fault.kind) }
                td { (active.fault.target) }
                td { (problems::format_remaining_time(active).unwrap_or_else(|| "no deadline".to_owned())) }
                td.actions { (review_button("stop-fault", &[("fault", &active.fault.id)], "Stop", &active.fault.id)) }
            }
        }
    };
    html! {
        h2 { "Active faults" }
        @if faults.is_empty() {
            (widgets::empty_state("No reachable node has an injected fault."))
        } @else {
            (widgets::table("Active faults", &["Fault", "Target", "Ends in", ""], rows))
        }
    }
}
