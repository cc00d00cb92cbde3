//! `cargo xtask sim`: simulation seeds, on all cores; a failing seed is printed with its replay.
//! `cargo xtask soak` runs them until its time is over.
//!
//! # Invariants
//!
//! - The outcome of a seed does not depend on how many others run, or where.

mod arguments;
mod cluster;
mod journal;
mod partition;

use arguments::Arguments;
use clap::Parser;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let passed =
        if arguments.cluster { cluster::run(&arguments) } else { partition::run(&arguments) };
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}
