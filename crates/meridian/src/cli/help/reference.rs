//! Generates the lists of commands and flags in `docs/reference/cli.md`.
//!
//! A list is between a line such as `<!-- meridian dev -->` and the next `<!-- end -->`. It has the first paragraph of
//! each help text. A flag that several subcommands share appears once.

use crate::cli::Cli;
use clap::{Arg, ArgAction, Command, CommandFactory};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/cli.md");
const END: &str = "<!-- end -->\n";

/// Keys in the order of their first appearance, each with its values.
type Groups = Vec<(String, Vec<String>)>;

fn add(groups: &mut Groups, key: String, value: String) {
    match groups.iter_mut().find(|(known, _)| *known == key) {
        Some((_, values)) => values.push(value),
        None => groups.push((key, vec![value])),
    }
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|one| !one.is_hide_set())
}

fn flags(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_positional() && !arg.is_hide_set())
}

/// The subcommands that can be run, at any depth, with their names below `command`.
fn runnable(command: &Command) -> Vec<(String, &Command)> {
    let mut all = Vec::new();
    for one in visible(command) {
        let name = one.get_name();
        if !one.is_subcommand_required_set() {
            all.push((name.to_owned(), one));
        }
        all.extend(runnable(one).into_iter().map(|(rest, it)| (format!("{name} {rest}"), it)));
    }
    all
}

fn about(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}

fn takes_value(arg: &Arg) -> bool {
    arg.get_action().takes_values()
}

/// Such as `--out FILE`, or `TABLE` for a positional argument.
fn syntax(arg: &Arg) -> String {
    let value = arg.get_value_names().and_then(<[_]>::first).map(ToString::to_string);
    let value = value.unwrap_or_else(|| arg.get_id().as_str().to_uppercase());
    let Some(long) = arg.get_long() else {
        let is_repeated = matches!(arg.get_action(), ArgAction::Append);
        return if is_repeated { format!("{value}…") } else { value };
    };
    if !takes_value(arg) {
        return format!("--{long}");
    }
    let choices = arg.get_possible_values();
    let choices =
        Vec::from_iter(choices.iter().filter(|it| !it.is_hide_set()).map(|it| it.get_name()));
    format!("--{long} {}", if choices.is_empty() { value } else { choices.join("|") })
}

fn synopsis(arg: &Arg) -> String {
    if arg.is_required_set() { format!(" {}", syntax(arg)) } else { format!(" [{}]", syntax(arg)) }
}

fn flag_line(arg: &Arg) -> String {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let (help, default) = match help.split_once(" [default: ") {
        Some((help, default)) => (help, Some(default.trim_end_matches(['.', ']']).to_owned())),
        None => {
            let value = arg.get_default_values().first().filter(|_| takes_value(arg));
            (help.as_str(), value.map(|value| format!("`{}`", value.to_string_lossy())))
        }
    };
    let note = default.or_else(|| arg.is_required_set().then(|| "required".to_owned()));
    let note = note.map(|note| format!(" [{note}]")).unwrap_or_default();
    format!("- `{}`: {help}{note}\n", syntax(arg))
}

/// One line for each subcommand, with its flags in the synopsis only.
fn synopses(command: &Command) -> String {
    let mut lines = Groups::new();
    for (name, one) in runnable(command) {
        let (group, last) = name.rsplit_once(' ').unwrap_or(("", &name));
        let arguments: String = one.get_positionals().chain(flags(one)).map(synopsis).collect();
        let line = format!("{last}{arguments}`: {}\n", about(one));
        add(&mut lines, line, group.to_owned());
    }
    let line = |(line, groups): (String, Vec<String>)| {
        format!("- `{}", format!("{} {line}", groups.join("|")).trim_start())
    };
    lines.into_iter().map(line).collect()
}

/// One line for each subcommand, followed by the flags, grouped by the subcommands that accept them.
fn subcommands_with_flags(command: &Command) -> String {
    let mut text = String::new();
    let mut owners = Groups::new();
    let mut sets = Groups::new();
    let command_flags = Vec::from_iter(flags(command).map(flag_line));
    for (name, one) in runnable(command) {
        let positionals: String = one.get_positionals().map(synopsis).collect();
        text += &format!("- `{name}{positionals}`: {}\n", about(one));
        for line in flags(one).map(flag_line).filter(|line| !command_flags.contains(line)) {
            add(&mut owners, line, format!("`{name}`"));
        }
    }
    for (line, names) in owners {
        add(&mut sets, names.join(", "), line);
    }
    for (names, lines) in sets {
        text += &format!("\nFlags of {names}:\n\n{}", lines.concat());
    }
    text
}

fn list(root: &Command, name: &str) -> String {
    let Some(name) = name.strip_prefix(' ') else { return flags(root).map(flag_line).collect() };
    let command = root.find_subcommand(name).unwrap_or_else(|| panic!("no command {name}"));
    let command_flags: String = flags(command).map(flag_line).collect();
    let below = if name == "admin" { synopses(command) } else { subcommands_with_flags(command) };
    let heading =
        if command_flags.is_empty() || below.is_empty() { "" } else { "\nSubcommands:\n\n" };
    format!("{command_flags}{heading}{below}")
}

fn regenerate(page: &str) -> String {
    let root = Cli::command();
    let mut parts = page.split("<!-- meridian");
    let mut result = parts.next().unwrap().to_owned();
    for part in parts {
        let (name, rest) = part.split_once(" -->\n").unwrap();
        let (_, prose) = rest.split_once(END).unwrap();
        result += &format!("<!-- meridian{name} -->\n\n{}\n{END}{prose}", list(&root, name));
    }
    result
}

#[test]
fn the_reference_matches_the_command_line() {
    let generated = regenerate(&std::fs::read_to_string(PAGE).unwrap());
    if std::env::var_os("MERIDIAN_REWRITE").is_some() {
        std::fs::write(PAGE, &generated).unwrap();
    }
    let page = std::fs::read_to_string(PAGE).unwrap();
    assert!(page == generated, "cli.md is stale; run this test with MERIDIAN_REWRITE=1");
    for one in visible(&Cli::command()) {
        let name = one.get_name();
        // `router` has the arguments of `serve`.
        let needs_list = name != "router" && (flags(one).count() > 0 || one.has_subcommands());
        assert!(!needs_list || page.contains(&format!("<!-- meridian {name} -->")), "{name}");
    }
}
