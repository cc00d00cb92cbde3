//! Gives every command the same spelling of regions, times, directories, durations and lists.
//!
//! Each flag keeps its own name, and gains the common one as an alias. Tested below.

use clap::{Arg, ArgAction, Command};

/// Each flag, and the common spelling that is accepted for it.
const ALIASES: [(&str, &str); 12] = [
    ("in", "region"),
    ("lose", "region"),
    ("to", "at"),
    ("dir", "out"),
    ("report", "out"),
    ("reports", "out"),
    ("duration", "for"),
    ("minutes", "for"),
    ("rto-max", "rto"),
    ("rpo-max", "rpo"),
    ("table", "tables"),
    ("tables", "table"),
];
/// The repeatable flags and arguments whose values cannot contain a comma.
const LISTS: [&str; 9] = [
    "table",
    "tables",
    "exclude",
    "witness",
    "host",
    "partition",
    "map-region",
    "endpoint",
    "router",
];

pub fn apply(command: Command) -> Command {
    apply_below(command, &[])
}

/// `inherited` holds the global flags of the command's parents, as they were declared.
fn apply_below(mut command: Command, inherited: &[Arg]) -> Command {
    let own = Vec::from_iter(command.get_arguments().cloned());
    let is_own = |name: &str| own.iter().any(|flag| has_name(flag, name));
    let is_inherited = |name: &str| {
        inherited.iter().any(|flag| has_name(flag, name) || alias_of(flag) == Some(name))
    };
    command = command.mut_args(|flag| match alias_of(&flag) {
        Some(alias) if !is_own(alias) && !is_inherited(alias) => {
            with_commas(flag).visible_alias(alias)
        }
        _ => with_commas(flag),
    });
    // A command's own flag wins over the alias of a global one, which the command then declares without that alias.
    for flag in inherited.iter().filter(|flag| alias_of(flag).is_some_and(is_own)) {
        command = command.arg(flag.clone());
    }
    let globals = own.iter().filter(|flag| flag.is_global_set());
    let globals = Vec::from_iter(inherited.iter().chain(globals).cloned());
    command.mut_subcommands(|subcommand| apply_below(subcommand, &globals))
}

fn has_name(flag: &Arg, name: &str) -> bool {
    flag.get_long() == Some(name) || flag.get_all_aliases().unwrap_or_default().contains(&name)
}

fn alias_of(flag: &Arg) -> Option<&'static str> {
    let name = flag.get_long()?;
    let is_time = flag.get_value_names().is_some_and(|names| names.iter().any(|it| it == "TIME"));
    // `--to` also names regions and URLs, and a single `--table` takes no list.
    if name == "to" && !is_time || name == "table" && !is_repeatable(flag) {
        return None;
    }
    ALIASES.iter().find(|alias| alias.0 == name).map(|alias| alias.1)
}

fn is_repeatable(flag: &Arg) -> bool {
    matches!(flag.get_action(), ArgAction::Append)
}

fn with_commas(flag: Arg) -> Arg {
    let name = flag.get_long().unwrap_or(flag.get_id().as_str());
    if is_repeatable(&flag) && LISTS.contains(&name) { flag.value_delimiter(',') } else { flag }
}

#[cfg(test)]
mod tests {
    use crate::cli::{Cli, definition};
    use clap::FromArgMatches;

    fn parsed(line: &str) -> String {
        let matches = definition().try_get_matches_from(format!("meridian {line}").split(' '));
        let matches = matches.unwrap_or_else(|error| panic!("{line}: {error}"));
        format!("{:?}", Cli::from_arg_matches(&matches).unwrap())
    }

    #[test]
    fn the_common_spelling_means_the_same() {
        let time = "2026-11-28T07:30:59Z";
        for [common, own] in [
            ["admin tables --region r", "admin tables --in r"],
            ["admin --region r node drain 4", "admin --in r node drain 4"],
            [
                &format!("admin table rewind t --at {time}"),
                &format!("admin table rewind t --to {time}"),
            ],
            ["drill evacuate --region r --out d", "drill evacuate --lose r --report d"],
            ["drill chaos --for 90s --rto 2s", "drill chaos --minutes 1.5 --rto-max 2s"],
            ["cert ca prod --out d", "cert ca prod --dir d"],
            ["bench --endpoint http://h --for 1s", "bench --endpoint http://h --duration 1s"],
            [
                "admin objective set o --tables a,b --rpo 1s",
                "admin objective set o --table a --table b --rpo-max 1s",
            ],
            ["verify a,b -o json", "verify a b --output json"],
        ] {
            assert_eq!(parsed(common), parsed(own));
        }
    }

    /// The parser checks this only if it is built with assertions, which dependencies are not.
    #[test]
    fn no_command_has_two_flags_with_one_name() {
        fn check(command: &clap::Command) {
            let mut names = std::collections::BTreeSet::new();
            for flag in command.get_arguments() {
                let aliases = flag.get_all_aliases().unwrap_or_default();
                for name in flag.get_long().into_iter().chain(aliases) {
                    assert!(names.insert(name), "{}: --{name}", command.get_name());
                }
            }
            command.get_subcommands().for_each(check);
        }
        let mut root = definition();
        root.build();
        check(&root);
    }

    #[test]
    fn a_flag_of_the_command_wins_over_an_alias() {
        for line in [
            "admin fault start crash --region a --in b --for 1s",
            "admin --in b fault start crash --region a --for 1s",
        ] {
            let parsed = parsed(line);
            assert!(parsed.contains(r#" region: Some("a")"#), "{parsed}");
            assert!(parsed.contains(r#"in_region: Some("b")"#), "{parsed}");
        }
    }
}
