//! The examples and notes of the commands. In `examples.txt` and `notes.txt`, each paragraph begins
//! with the name of a command in brackets. A line has at most 98 columns, because the help indents it by two and
//! would wrap a longer one. A long example continues after a backslash, so that it can be pasted.

const EXAMPLES: &str = include_str!("examples.txt");
const NOTES: &str = include_str!("notes.txt");

fn paragraphs(file: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let paragraphs = file.split("\n\n");
    paragraphs.filter_map(|paragraph| paragraph.strip_prefix('[')?.split_once("]\n"))
}

/// The lines of shell input for a command such as `meridian admin status`.
pub(super) fn for_command(command: &str) -> Option<&'static str> {
    paragraphs(EXAMPLES).find(|(name, _)| *name == command).map(|(_, examples)| examples)
}

/// The details of a command that only `--help` and its man page show.
pub(super) fn notes_of(command: &str) -> Option<&'static str> {
    paragraphs(NOTES).find(|(name, _)| *name == command).map(|(_, notes)| notes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::help::command;

    #[test]
    fn every_example_parses_and_is_shown_by_its_command() {
        for (name, examples) in paragraphs(EXAMPLES) {
            let help = command().try_get_matches_from(name.split(' ').chain(["--help"]));
            let help = help.unwrap_err().to_string();
            assert!(examples.lines().all(|line| help.contains(line)), "{name}: {help}");
            for line in examples.replace("\\\n  ", "").lines() {
                if line.starts_with("# ") || line.starts_with("export ") {
                    continue;
                }
                assert!(line.starts_with(name), "{line} is not an example of {name}");
                let words = line.split(' ').take_while(|word| *word != ">");
                command().try_get_matches_from(words).unwrap_or_else(|e| panic!("{line}: {e}"));
            }
        }
    }

    #[test]
    fn every_note_is_shown_by_its_command() {
        for (name, notes) in paragraphs(NOTES) {
            let help = command().try_get_matches_from(name.split(' ').chain(["--help"]));
            let help = help.unwrap_err().to_string();
            assert!(notes.lines().all(|line| help.contains(line)), "{name}: {help}");
        }
    }

    #[test]
    fn every_top_level_command_has_examples() {
        for one in crate::cli::definition().get_subcommands().filter(|one| !one.is_hide_set()) {
            assert!(
                for_command(&format!("meridian {}", one.get_name())).is_some(),
                "{}",
                one.get_name()
            );
        }
    }
}
