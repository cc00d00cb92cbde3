//! Tells a user who guessed the name of a command which one does the job.

use clap::Command;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};

const TIPS_MAX: usize = 3;
const NODES: &str = "`meridian admin status` lists the nodes";
const FAILOVER: &str = "`meridian evacuate REGION` moves the traffic out of a running region, and\n       \
    `meridian admin region fail REGION` marks one that is down as Lost";
const TABLES: &str =
    "tables are created and deleted through the DynamoDB API, as with `aws dynamodb create-table`";

/// Guesses without a leading `admin`, for which no command has a similar name.
const GUESSES: [(&str, &str); 14] = [
    ("nodes", NODES),
    ("node list", NODES),
    ("node status", NODES),
    ("failover", FAILOVER),
    ("region failover", FAILOVER),
    ("table create", TABLES),
    ("table delete", TABLES),
    ("create-table", TABLES),
    ("health", "`meridian status` shows the cluster's health"),
    ("login", "`meridian use DIR` selects a cluster"),
    ("context", "`meridian use DIR` selects a cluster"),
    ("start", "`meridian dev` starts one node, and `meridian playground` several regions"),
    ("key add", "use `meridian key create`, or `meridian admin key add` for an existing user"),
    ("key create", "use `meridian key create`, or `meridian admin key add` for an existing user"),
];

/// Replaces the parser's suggestions, which compare only letters, if a better one is known.
pub fn add(mut error: Error, root: &Command, words: &[String]) -> Error {
    let Some(ContextValue::String(guess)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };
    if error.kind() != ErrorKind::InvalidSubcommand {
        return error;
    }
    let tips = tips(root, words, guess);
    if !tips.is_empty() {
        error.remove(ContextKind::SuggestedSubcommand);
        let tips = tips.into_iter().map(StyledStr::from).collect();
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}

fn tips(root: &Command, words: &[String], guess: &str) -> Vec<String> {
    let mut typed = Vec::new();
    let mut command = root;
    for word in words.iter().take_while(|word| *word != guess) {
        if let Some(subcommand) = command.find_subcommand(word) {
            typed.push(subcommand.get_name());
            command = subcommand;
        }
    }
    typed.push(guess);
    let typed = typed.join(" ");
    let typed = typed.trim_start_matches("admin ");
    if let Some(known) = GUESSES.iter().find(|known| known.0 == typed) {
        return vec![known.1.to_owned()];
    }
    let all = paths(root);
    // `table list` for `tables`, and `users` for `user list`.
    let listing = match typed.strip_suffix(" list") {
        Some(noun) => format!("{noun}s"),
        None => format!("{} list", typed.trim_end_matches('s')),
    };
    let with_ending = |ending: &str| {
        let ending = format!(" {ending}");
        Vec::from_iter(all.iter().filter(|path| path.ends_with(&ending)))
    };
    let mut candidates = [typed, listing.as_str(), guess].into_iter().map(with_ending);
    let mut found =
        candidates.find(|found| (1..=TIPS_MAX).contains(&found.len())).unwrap_or_default();
    found.sort_by_key(|path| path.len());
    found.into_iter().map(|path| format!("did you mean `{path}`?")).collect()
}

/// The full name of the command and of each one below it.
fn paths(command: &Command) -> Vec<String> {
    let name = command.get_name();
    let below = command.get_subcommands().flat_map(paths).map(|path| format!("{name} {path}"));
    std::iter::once(name.to_owned()).chain(below).collect()
}

#[cfg(test)]
mod tests {
    use crate::cli::parse_words;

    #[test]
    fn a_wrong_guess_gets_the_right_command() {
        for [guess, tip] in [
            ["admin evacuate r", "`meridian admin region evacuate`"],
            ["admin nodes", "`meridian admin status`"],
            ["admin --in r node list", "`meridian admin status`"],
            ["admin table list", "`meridian admin tables`"],
            ["admin region list", "`meridian admin regions`"],
            ["admin users", "`meridian admin user list`"],
            ["admin table create t", "aws dynamodb create-table"],
            ["admin region failover r", "`meridian admin region fail REGION`"],
            ["tables", "`meridian admin tables`"],
            ["region-loss", "`meridian drill region-loss`"],
            ["playgrund", "'playground'"],
        ] {
            let words = format!("meridian {guess}").split(' ').map(Into::into).collect();
            let error = parse_words(words).unwrap_err();
            assert_eq!(error.exit_code(), 2);
            assert!(error.to_string().contains(tip), "{guess}: {error}");
        }
    }
}
