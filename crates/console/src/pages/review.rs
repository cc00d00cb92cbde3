//! Shows an action and its command line before it is performed.

use super::layout::{Page, Section};
use super::widgets::{Tone, action_form, command, hidden_field, message, notice};
use crate::actions;
use crate::visit::{PageRequest, Refusal};
use maud::{Html, html};

pub async fn page(visit: &PageRequest<'_>, action: &str) -> Result<Page, Refusal> {
    let plan = actions::plan(visit, action).await?;
    let line = actions::command(visit, &plan).await?;
    // A link must not be able to supply the confirmation.
    let fields: Vec<_> =
        visit.parameters.iter().filter(|(name, _)| !["csrf", "confirm"].contains(name)).collect();
    let form = html! {
        div.card.stack {
            p { (plan.explanation) }
            @if !plan.steps.is_empty() { ol #steps { @for step in &plan.steps { li.value { (step) } } } }
            @for warning in &plan.warnings { (notice(Tone::Warning, html! { p { (message(warning)) } })) }
            @for obstacle in &plan.obstacles { div.obstacle { (notice(Tone::Warning, html! { p { (message(obstacle)) } })) } }
            @if plan.obstacles.is_empty() {
                (command(&line))
                @if let Some(name) = &plan.confirmation {
                    label { span { "To confirm, type " strong { (name) } } input name="confirm" required autofocus autocomplete="off" spellcheck="false"; }
                }
            }
            div.row {
                @if plan.obstacles.is_empty() { button.(if plan.confirmation.is_some() { "danger" } else { "primary" }) { (plan.title) } }
                a.button href="/" data-back { "Cancel" }
            }
        }
    };
    let body = html! {
        @if action == "evacuate" { (evacuation_choices(visit)) }
        (action_form(visit, action, &fields, form))
    };
    Ok(Page::new(Section::Other, &plan.title, body))
}

/// A form that reviews the evacuation again with other choices.
fn evacuation_choices(visit: &PageRequest) -> Html {
    let form = &visit.parameters;
    let region = form.text("region");
    html! {
        form.card.stack #choices method="get" action="/review/evacuate" {
            (hidden_field(&[("region", region)]))
            label { "The region that takes over" select name="to" {
                option value="" { "The oldest that has the tables" }
                @for name in visit.snapshot.region_names().into_iter().filter(|name| *name != region) {
                    option selected[form.text("to") == name] { (name) }
                }
            } }
            label.option {
                input type="checkbox" name="keep-regional" value="yes" checked[form.get("keep-regional").is_some()];
                "Keep serving the tables that the other region lacks in " (region)
            }
            div.row { button { "Check again" } }
        }
    }
}
