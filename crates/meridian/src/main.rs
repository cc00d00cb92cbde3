//! The `meridian` binary: a node, a playground of nodes, a router, and the tools around them.
//!
//! # Invariants
//!
//! - Logs go to stderr only. With `--output json` stdout holds one line of JSON for each result.
//! - The exit status is 0 only if the command succeeded.
//!
//! Unit tests are beside the code, and the integration tests cover the commands.

// These macros panic on a closed pipe; `outln!` and `errln!` do not.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod admin;
mod allocator;
mod cert;
mod cli;
mod cluster_extras;
mod commands;
mod console;
mod deploy;
mod dev;
mod migrate;
mod node;
mod playground;
mod recover;
mod router;
mod selection;
mod serve;
mod terminal;

use cli::{Cli, Command, environment, help};
use meridian_client::tls::Trust;
use meridian_drill::cli::output;
use meridian_drill::{GlobalOptions, errln};
use meridian_runtime::os;
use meridian_runtime::threads::{self, Workload};
use meridian_server::panics::FailFast;
use std::path::PathBuf;
use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::configure();
    os::prepare_process();
    if let Err(error) = os::exit_with_parent() {
        errln!("error: {error}");
        return ExitCode::FAILURE;
    }
    node::run::restore_process_name();
    meridian_client::open_files::raise_limit();
    meridian_server::panics::install_hook();
    let code = match cli::parse_words(std::env::args_os().collect()) {
        Ok(cli) => {
            let output = cli.output;
            // Scripts may read the error of an older command as one line.
            let is_wrapped = matches!(cli.command, Command::Cluster(_) | Command::Use(_));
            run(cli).unwrap_or_else(|error| {
                if is_wrapped {
                    output::print_wrapped_error(output, &error);
                } else {
                    output::print_error(output, &error);
                }
                ExitCode::FAILURE
            })
        }
        Err(error) => help::print(&error),
    };
    meridian_client::stderr::flush();
    code
}

/// Prepares the process for any command.
fn initialize(cli: &Cli) -> anyhow::Result<tokio::runtime::Runtime> {
    let workload = workload_of(&cli.command);
    let runtime = threads::start(workload, meridian_server::listener::record_idle_thread)?;
    if matches!(workload, Workload::Node | Workload::Server) {
        allocator::start_purging()?;
    }
    // A signal handler can be installed only inside the runtime.
    runtime.block_on(async {
        meridian_client::signals::exit_on_termination_as_process_one()?;
        meridian_server::process::ignore_file_size_signal()
    })?;
    let certificate = cli.cert.as_deref().zip(cli.key.as_deref());
    if cli.ca.is_some() || certificate.is_some() {
        Trust::install(cli.ca.as_deref(), certificate).map_err(anyhow::Error::msg)?;
    }
    Ok(runtime)
}

fn workload_of(command: &Command) -> Workload {
    match command {
        Command::Serve(args) | Command::Router(args) if args.check_config || args.print_config => {
            Workload::Command
        }
        Command::Dev(_) | Command::Serve(_) => Workload::Node,
        Command::Router(_) | Command::Playground(_) | Command::Console(_) | Command::Monitor(_) => {
            Workload::Server
        }
        Command::Recover(_)
        | Command::Migrate(_)
        | Command::Drill(_)
        | Command::Verify(_)
        | Command::Bench(_) => Workload::Bulk,
        _ => Workload::Command,
    }
}

fn run(mut cli: Cli) -> anyhow::Result<ExitCode> {
    let report_rejection = |cli: &Cli, error: &anyhow::Error| {
        if let Command::Drill(args) = &cli.command {
            meridian_drill::report_rejection(args, cli.cluster.as_deref(), error);
        }
    };
    let completion =
        environment::complete(&mut cli).inspect_err(|error| report_rejection(&cli, error))?;
    let runtime = initialize(&cli).inspect_err(|error| report_rejection(&cli, error))?;
    let is_server = cli.command.is_server();
    let globals = GlobalOptions { cluster: cli.cluster, output: cli.output };
    let result = runtime.block_on(run_command(cli.command, globals, cli.ca, cli.cert.zip(cli.key)));
    // Remaining blocking tasks, such as I/O on a hung disk, must not keep the process from exiting.
    runtime.shutdown_background();
    let code = result.map_err(|error| completion.explain(error))?;
    match output::stdout_error() {
        Some(error) if code == ExitCode::SUCCESS && !is_server => {
            anyhow::bail!("the command ran, but its output could not be written: {error}")
        }
        _ => Ok(code),
    }
}

async fn run_command(
    command: Command,
    globals: GlobalOptions,
    ca: Option<PathBuf>,
    certificate: Option<(PathBuf, PathBuf)>,
) -> anyhow::Result<ExitCode> {
    // The other commands end by themselves, and a drill must undo its faults after a panic.
    let _fail_fast = command.is_server().then(FailFast::enable);
    match command {
        Command::Cluster(command) => command.run(&globals, ca.as_deref()).await?,
        Command::Use(args) => commands::use_cluster::run(&args, &globals, ca.as_deref())?,
        Command::Dev(args) => dev::run(&args).await?,
        Command::Serve(args) => serve::run(&args).await?,
        Command::Recover(args) => recover::run(&args, globals.output).await?,
        Command::Router(args) => router::run(&args).await?,
        Command::Playground(args) => playground::run(&args, &globals).await?,
        Command::Admin(args) => admin::run(&args, &globals).await?,
        Command::Console(args) => console::run(args, &globals, certificate).await?,
        Command::Cert(args) => cert::run(&args, &globals)?,
        Command::Deploy(args) => deploy::run(&args, &globals)?,
        Command::Migrate(args) => migrate::run(&args, globals.output).await?,
        Command::Drill(args) => return meridian_drill::run(*args, globals).await,
        Command::Monitor(args) => return meridian_drill::monitor::run(args, globals).await,
        Command::Report(args) => return meridian_drill::period_report::run(args, globals).await,
        Command::Verify(args) => return meridian_drill::verify::run(args, globals).await,
        Command::Bench(args) => return meridian_drill::bench::run(args, globals).await,
        Command::Completion { shell } => help::print_completion(shell),
        Command::Version => output::print_line(concat!("meridian ", env!("MERIDIAN_LONG_VERSION"))),
        Command::Man { out } => help::write_pages(&out)?,
    }
    Ok(ExitCode::SUCCESS)
}
