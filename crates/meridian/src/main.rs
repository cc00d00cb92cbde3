//! The `meridian` binary: a node, a playground of nodes, a router, and the tools around them.
//!
//! # Invariants
//!
//! - Logs go to stderr only. With `--output json` stdout holds one line of JSON for each result.
//! - The exit status is 0 only if the command succeeded.
//!
//! Tested beside the code; the commands themselves by the integration tests.

mod admin;
mod allocator;
mod cert;
mod cli;
mod cluster_extras;
mod console;
mod deploy;
mod dev;
mod migrate;
mod node;
mod output;
mod playground;
mod recover;
mod router;
mod serve;

use clap::FromArgMatches;
use cli::{Cli, Command, environment, help};
use meridian_client::tls::Trust;
use meridian_drill::Shell;
use meridian_server::panics::FailFast;
use std::path::PathBuf;
use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::configure();
    meridian_server::process::use_small_pages();
    if let Err(error) = meridian_server::process::end_with_parent() {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    node::run::restore_process_name();
    meridian_client::open_files::raise_limit();
    meridian_server::panics::install_hook();
    let cli = Cli::from_arg_matches(&help::command().get_matches()).unwrap_or_else(|e| e.exit());
    let output = cli.output;
    let code = match run(cli) {
        Ok(code) => code,
        Err(error) => {
            output::failed(output, &environment::explain_denial(error));
            ExitCode::FAILURE
        }
    };
    meridian_client::stderr::flush();
    code
}

fn run(mut cli: Cli) -> anyhow::Result<ExitCode> {
    environment::complete(&mut cli)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .on_thread_park(meridian_server::listener::note_idle_thread)
        .enable_all()
        .build()?;
    let certificate = cli.cert.as_deref().zip(cli.key.as_deref());
    if cli.ca.is_some() || certificate.is_some() {
        Trust::install(cli.ca.as_deref(), certificate).map_err(anyhow::Error::msg)?;
    }
    let shell = Shell { cluster: cli.cluster, output: cli.output };
    let done = runtime.block_on(perform(cli.command, shell, cli.cert.zip(cli.key)));
    // Blocking work that is left over (a disk that hangs) must not hold the process.
    runtime.shutdown_background();
    done
}

async fn perform(
    command: Command,
    shell: Shell,
    certificate: Option<(PathBuf, PathBuf)>,
) -> anyhow::Result<ExitCode> {
    meridian_server::process::survive_file_size_limit()?;
    // The other commands end by themselves, and a drill must undo its faults after a panic.
    let is_server = matches!(
        command,
        Command::Dev(_)
            | Command::Serve(_)
            | Command::Router(_)
            | Command::Playground(_)
            | Command::Console(_)
            | Command::Monitor(_)
    );
    let _fail_fast = is_server.then(FailFast::enable);
    match command {
        Command::Dev(args) => dev::run(&args).await?,
        Command::Serve(args) => serve::run(&args).await?,
        Command::Recover(args) => recover::run(&args, shell.output).await?,
        Command::Router(args) => router::run(&args).await?,
        Command::Playground(args) => playground::run(&args, &shell).await?,
        Command::Admin(args) => admin::run(&args, &shell).await?,
        Command::Console(args) => console::run(args, &shell, certificate).await?,
        Command::Cert(args) => cert::run(&args, &shell)?,
        Command::Deploy(args) => deploy::run(&args, &shell)?,
        Command::Migrate(args) => migrate::run(&args, shell.output).await?,
        Command::Drill(args) => return meridian_drill::run(*args, shell).await,
        Command::Monitor(args) => return meridian_drill::monitor::run(args, shell).await,
        Command::Report(args) => return meridian_drill::period_report::run(args, shell).await,
        Command::Verify(args) => return meridian_drill::verify::run(args, shell).await,
        Command::Bench(args) => return meridian_drill::bench::run(args, shell).await,
        Command::Completion { shell } => help::print_completion(shell),
        Command::Man { out } => help::write_pages(&out)?,
    }
    Ok(ExitCode::SUCCESS)
}
