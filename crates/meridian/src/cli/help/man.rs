//! `meridian man`: one page in section 1 for each command.
//!
//! Tested by `tests/operations/cluster/test_command_line.py`.

use super::examples;
use crate::cli::definition;
use anyhow::Context;
use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use std::io::{self, Write};
use std::path::Path;

/// Creates the directory if necessary, and replaces the pages that it already has.
pub fn write_pages(directory: &Path) -> anyhow::Result<()> {
    let mut command = definition().disable_help_subcommand(true);
    command.build();
    std::fs::create_dir_all(directory)
        .and_then(|()| write_tree(&command, "meridian", directory))
        .with_context(|| format!("cannot write the man pages to {}", directory.display()))
}

fn write_tree(command: &Command, name: &str, directory: &Path) -> io::Result<()> {
    std::fs::write(directory.join(format!("{}.1", name.replace(' ', "-"))), page(command, name)?)?;
    let mut visible = command.get_subcommands().filter(|one| !one.is_hide_set());
    visible.try_for_each(|one| write_tree(one, &format!("{name} {}", one.get_name()), directory))
}

fn page(command: &Command, name: &str) -> io::Result<Vec<u8>> {
    let man = Man::new(command.clone());
    let mut page = Vec::new();
    let title = name.replace(' ', "-").to_uppercase();
    let version = env!("CARGO_PKG_VERSION");
    // The date is empty, so that the output is reproducible.
    writeln!(page, r#".TH {title} 1 "" "meridian {version}" "Meridian Manual""#)?;
    // Flags must not be hyphenated, and long lists of them cannot be justified.
    writeln!(page, ".nh\n.ds AD l\n.ad l")?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    let mut rest = Roff::new();
    for (title, text) in
        [("NOTES", examples::notes_of(name)), ("EXAMPLES", examples::for_command(name))]
    {
        let Some(text) = text else { continue };
        rest.control("SH", [title]).control("nf", []);
        for line in text.lines() {
            rest.text([roman(line)]);
        }
        rest.control("fi", []);
    }
    if let Some((parent, _)) = name.rsplit_once(' ') {
        rest.control("SH", ["SEE ALSO"]).text([bold(parent.replace(' ', "-")), roman("(1)")]);
    }
    rest.to_writer(&mut page)?;
    Ok(page)
}
