//! Prints the commands that a user is advised to run.

use crate::output::shell_word;
use crate::terminal::{Page, Tone};
use meridian_admin::health::Command;
use meridian_admin::health::summary::Step;
use meridian_client::readable;

/// The flags that select a cluster or authenticate to it. Each takes one value.
const SELECTION_FLAGS: [&str; 8] = [
    "--cluster",
    "--endpoint",
    "--router",
    "--cluster-secret-file",
    "--access-key-file",
    "--ca",
    "--cert",
    "--key",
];

/// Repeats the flags with which the user selected the cluster, so that an advised command reaches the same one.
#[derive(Debug, Default)]
pub(super) struct Advice {
    /// Empty, or begins with a space.
    flags: String,
}

impl Advice {
    pub(super) fn of_command_line() -> Advice {
        Advice::of(std::env::args_os().map(|word| word.to_string_lossy().into_owned()))
    }

    fn of(mut words: impl Iterator<Item = String>) -> Advice {
        let mut flags = String::new();
        while let Some(word) = words.next() {
            let flag = word.split('=').next().unwrap_or_default();
            if !SELECTION_FLAGS.contains(&flag) {
                continue;
            }
            let attached = word.split_once('=').map(|(_, value)| value.to_owned());
            let value = attached.or_else(|| words.next()).unwrap_or_default();
            flags += &format!(" {flag} {}", shell_word(&value));
        }
        Advice { flags }
    }

    /// The command as the user would type it.
    pub(super) fn line(&self, command: &Command) -> String {
        match command {
            Command::Host(line) => line.clone(),
            _ => format!("{command}{}", self.flags),
        }
    }

    /// Adds a step to the end of a page, with each command on its own line.
    pub(super) fn add_step(&self, page: &mut Page, step: &Step) {
        page.blank();
        self.add_advice(page, Tone::Strong, &format!("Next: {}", step.advice), &step.command);
        if let Some(otherwise) = &step.otherwise {
            self.add_advice(page, Tone::Plain, &otherwise.advice, &otherwise.command);
        }
    }

    fn add_advice(&self, page: &mut Page, tone: Tone, advice: &str, command: &Option<Command>) {
        let sentence = readable::sentence(advice);
        match command {
            Some(command) => {
                page.paragraph(tone, "", &format!("{}:", sentence.trim_end_matches('.')));
                page.command(&self.line(command))
            }
            None => page.paragraph(tone, "", &sentence),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_repeats_only_the_flags_that_select_the_cluster() {
        let words = ["meridian", "--cluster=my prod/", "status", "--check", "--ca", "ca.crt"];
        let advice = Advice::of(words.map(str::to_owned).into_iter());
        let line = advice.line(&Command::failback("us"));
        assert_eq!(line, "meridian failback us --cluster 'my prod/' --ca ca.crt");
        assert_eq!(advice.line(&Command::Host("reboot".to_owned())), "reboot");
    }
}
