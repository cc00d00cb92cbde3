//! What every command does before it changes something: it shows its plan, and asks on a terminal.

use super::Page;
use crate::output::{self, Output};
use serde_json::{Value, json};
use std::io::{IsTerminal, Write};

/// The flags of a command that changes something.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct ChangeArgs {
    /// Show the plan, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask before the change. Without a terminal, the command never asks.
    #[arg(long, short = 'y')]
    pub yes: bool,
}

impl ChangeArgs {
    /// Shows the plan, and returns whether to carry it out. Fails if the user declines.
    ///
    /// In a dry run the plan is the command's result, which JSON output prints as `{"dry_run": true, "plan": …}`.
    pub async fn approve(
        self,
        output: Output,
        mut plan: Page,
        plan_json: Value,
        question: &str,
    ) -> anyhow::Result<bool> {
        if self.dry_run {
            plan.blank().text("This was a dry run, so nothing was changed.");
            plan.print(output, &json!({"dry_run": true, "plan": plan_json}));
            return Ok(false);
        }
        match output {
            Output::Text => output::print_line(&format!("{}\n", plan.render_for_stdout())),
            Output::Json => drop(writeln!(std::io::stderr(), "{}\n", plan.render(false))),
        }
        if !self.yes {
            confirm_on_terminal(question).await?;
        }
        Ok(true)
    }
}

/// Asks if somebody can see the question and answer it, and fails unless the answer is yes.
pub async fn confirm_on_terminal(question: &str) -> anyhow::Result<()> {
    if std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
        output::confirm(question).await?;
    }
    Ok(())
}
