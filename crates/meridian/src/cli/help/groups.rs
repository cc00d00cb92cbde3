//! Orders the help: commands in groups by purpose, and the common flags of a drill before the rare ones.
//!
//! Tested below: every command is in a group, and every name in a group exists.

use clap::Command;
use meridian_client::readable::{COLUMNS_MAX, wrap};

struct Group {
    heading: &'static str,
    /// Separated by spaces.
    names: &'static str,
}

const fn group(heading: &'static str, names: &'static str) -> Group {
    Group { heading, names }
}

const TOP_LEVEL: [Group; 6] = [
    group("Get started", "dev playground use status console"),
    group("Protect tables", "key protect readiness"),
    group("Recover", "evacuate failback rewind"),
    group("Prove recovery", "drill report monitor verify bench"),
    group("Run a cluster", "deploy serve router admin cert migrate recover"),
    group("Other commands", "completion version"),
];
const ADMIN: [Group; 6] = [
    group("Inspect", "status readiness tables regions lag top conflicts operations tasks"),
    group("Regions and nodes", "region node cluster cluster-file upgrade"),
    group("Tables", "table objective trigger partition"),
    group("Backups", "backup restore archive"),
    group("Access", "key user group role policy"),
    group("Test and diagnose", "fault compare debug-bundle"),
];
const DRILL: [Group; 4] = [
    group("Common drills", "region-loss evacuate node-loss restore"),
    group("Scenarios", "list run chaos"),
    group("Other drills", "transactions growth region-rebuild vault-recovery"),
    group("After a drill", "compare cleanup"),
];
/// The flags of drills that only `--help` shows. All others are common, and come first.
const DRILL_FLAGS: [Group; 5] = [
    group(
        "Load",
        "clients item-bytes indexes hot-percent update-rate rpo-limit witness workload workload-wait seed",
    ),
    group(
        "Existing cluster",
        "cluster-secret-file access-key-file abort-unless stop-node start-node state-dir lease",
    ),
    group("Scheduled drills", "unattended allow-unavailable allow-lost-updates"),
    group(
        "Temporary playground, without --cluster",
        "regions nodes-per-region latency engine partitions data-dir restore-bytes-per-s-max",
    ),
    group("Timing", "warmup warmup-jitter cooldown recovery-timeout window p99-limit"),
];

/// Lists the subcommands in groups, if the command has them. The parser has only one heading for subcommands, so they
/// are hidden from it and written into its template, which it does not wrap.
pub fn with_command_groups(command: Command, name: &str) -> Command {
    let Some(groups) = command_groups(name) else { return command };
    let heading = *command.get_styles().get_header();
    let literal = *command.get_styles().get_literal();
    let width = command.get_subcommands().map(|one| one.get_name().len()).max().unwrap_or_default();
    let indent = " ".repeat(width + 4);
    let mut list = String::new();
    for group in groups {
        list += &format!("{heading}{}:{heading:#}\n", group.heading);
        for one in group.names.split(' ').filter_map(|name| command.find_subcommand(name)) {
            let about = one.get_about().map(ToString::to_string).unwrap_or_default();
            let about = wrap(&about, COLUMNS_MAX - indent.len()).join(&format!("\n{indent}"));
            list += &format!("  {literal}{:width$}{literal:#}  {about}\n", one.get_name());
        }
        list.push('\n');
    }
    let usage = format!("{heading}Usage:{heading:#} {{usage}}");
    command
        .override_usage(format!("{literal}{name}{literal:#} [OPTIONS] <COMMAND>"))
        .help_template(format!(
            "{{about-with-newline}}\n{usage}\n\n{list}{{all-args}}{{after-help}}"
        ))
        .mut_subcommands(|one| one.hide(true))
}

fn command_groups(name: &str) -> Option<&'static [Group]> {
    match name {
        "meridian" => Some(&TOP_LEVEL),
        "meridian admin" => Some(&ADMIN),
        "meridian drill" => Some(&DRILL),
        _ => None,
    }
}

/// Moves the rare flags of a drill below their headings. `cleanup` has few flags, and they are all common.
pub fn with_flag_groups(mut drill: Command) -> Command {
    if drill.get_name() == "cleanup" {
        return drill;
    }
    for group in &DRILL_FLAGS {
        for name in group.names.split(' ') {
            let flag = drill.get_arguments().find(|flag| flag.get_long() == Some(name));
            let Some(id) = flag.map(|flag| flag.get_id().clone()) else { continue };
            // This also moves the flag to the end, which puts the headings in their order.
            drill =
                drill.mut_arg(id, |flag| flag.help_heading(group.heading).hide_short_help(true));
        }
    }
    drill
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::definition;
    use std::collections::BTreeSet;

    #[test]
    fn the_groups_have_exactly_the_visible_commands() {
        let root = definition();
        for name in ["meridian", "meridian admin", "meridian drill"] {
            let words = name.split(' ').skip(1);
            let command = words.fold(&root, |command, word| command.find_subcommand(word).unwrap());
            let visible = command.get_subcommands().filter(|one| !one.is_hide_set());
            let grouped = command_groups(name).unwrap().iter().flat_map(|it| it.names.split(' '));
            assert_eq!(BTreeSet::from_iter(grouped), visible.map(Command::get_name).collect());
        }
    }

    #[test]
    fn every_grouped_flag_belongs_to_a_drill() {
        let root = definition();
        let drills = root.find_subcommand("drill").unwrap().get_subcommands();
        let flags = drills.flat_map(Command::get_arguments).filter_map(|flag| flag.get_long());
        let flags = BTreeSet::from_iter(flags);
        for name in DRILL_FLAGS.iter().flat_map(|group| group.names.split(' ')) {
            assert!(flags.contains(name), "{name}");
        }
    }
}
