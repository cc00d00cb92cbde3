//! Shows an action and its command line before it is performed.

use super::layout::{Page, Section};
use super::widgets::{action_form, command};
use crate::actions;
use crate::visit::{Refusal, Visit};
use maud::html;

pub async fn page(visit: &Visit<'_>, action: &str) -> Result<Page, Refusal> {
    let plan = actions::plan(visit, action).await?;
    let line = actions::command(visit, &plan).await?;
    // A link must not be able to supply the confirmation.
    let fields: Vec<_> =
        visit.parameters.iter().filter(|(name, _)| !["csrf", "confirm"].contains(name)).collect();
    let form = html! {
        div.card.stack {
            p { (plan.explanation) }
            (command(&line))
            @if let Some(name) = &plan.confirmation {
                label { span { "To confirm, type " strong { (name) } } input name="confirm" required autofocus autocomplete="off" spellcheck="false"; }
            }
            div.row {
                button.(if plan.confirmation.is_some() { "danger" } else { "primary" }) { (plan.title) }
                a.button href="/" data-back { "Cancel" }
            }
        }
    };
    Ok(Page::new(Section::Other, &plan.title, action_form(visit, action, &fields, form)))
}
