//! Completes the command line of every command with the cluster that `selection` chooses.
//!
//! # Invariants
//!
//! - A drill reaches an existing cluster only through `--cluster`, and `--endpoint` disables every default.
//! - `admin`, `console`, `report`, `verify` and `monitor` find a running server only on a terminal. In a script, they
//!   therefore reach no cluster that the user has not named.
//!
//! Tested by `test_command_line.py` and `test_selection.py` in `tests/operations/cluster`.

use crate::admin::ConnectionArgs;
use crate::cli::{Cli, Command};
use crate::output;
use crate::selection::{self, DefaultSecret, Origin, Reach, Request, Selection, Sources};
use anyhow::{anyhow, bail};
use meridian_admin::ErrorCode;
use meridian_admin::client::CallError;
use meridian_client::cluster_file::Cluster;
use meridian_drill::cluster::process::{CLUSTER_VARIABLE, SECRET_FILE_VARIABLE};
use meridian_drill::errln;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

/// The servers' setting, which users mistake for [`SECRET_FILE_VARIABLE`].
const SERVER_SECRET_VARIABLE: &str = "MERIDIAN_CLUSTER_SECRET_FILE";

/// What [`complete`] has chosen, for the explanation of an error.
#[derive(Default)]
pub struct Completion {
    /// An implicit selection that the user has not been told about.
    unannounced: Option<Selection>,
    /// Whether the command's own output on stdout names the cluster.
    is_named_in_output: bool,
    /// `None` for a command with an access key or without a cluster.
    secret: Option<SecretSent>,
}

enum SecretSent {
    Nothing,
    From(PathBuf),
}

/// The flags of a command that acts on a cluster.
struct Flags<'a> {
    reach: Reach,
    /// `--cluster-secret-file`, unless the command has an access key or takes no secret.
    secret_file: Option<&'a mut Option<PathBuf>>,
    has_endpoint: bool,
    routers: &'a [String],
}

impl<'a> Flags<'a> {
    fn new(reach: Reach, secret_file: &'a mut Option<PathBuf>, has_key: bool) -> Flags<'a> {
        let secret_file = if has_key { None } else { Some(secret_file) };
        Flags { reach, secret_file, has_endpoint: false, routers: &[] }
    }

    fn of_connection(reach: Reach, args: &'a mut ConnectionArgs) -> Flags<'a> {
        let flags =
            Flags::new(reach, &mut args.cluster_secret_file, args.access_key_file.is_some());
        Flags { has_endpoint: !args.endpoint.is_empty(), routers: &args.router, ..flags }
    }

    fn of(command: &'a mut Command) -> Option<Flags<'a>> {
        let reach = if is_on_terminal() { Reach::Running } else { Reach::Remembered };
        Some(match command {
            Command::Cluster(command) => {
                Flags::of_connection(Reach::Running, command.connection_mut())
            }
            Command::Admin(args) => Flags::of_connection(reach, &mut args.connection),
            Command::Console(args) => {
                Flags::new(reach, &mut args.cluster_secret_file, args.access_key_file.is_some())
            }
            Command::Report(args) => {
                Flags::new(reach, &mut args.cluster_secret_file, args.access_key_file.is_some())
            }
            Command::Verify(args) => Flags::new(reach, &mut args.cluster_secret_file, false),
            Command::Monitor(args) => Flags {
                has_endpoint: args.target.has_endpoints(),
                ..Flags::new(reach, &mut args.cluster_secret_file, false)
            },
            Command::Drill(args) => match args.access_mut() {
                Some(access) => {
                    let has_key = access.access_key_file.is_some();
                    Flags::new(Reach::Flag, &mut access.cluster_secret_file, has_key)
                }
                None => Flags {
                    reach: Reach::Flag,
                    secret_file: None,
                    has_endpoint: false,
                    routers: &[],
                },
            },
            _ => return None,
        })
    }
}

/// Also true in a pipeline that a user types, as in `meridian admin status | less`.
fn is_on_terminal() -> bool {
    io::stdout().is_terminal() || io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Makes `--cluster` a file, and fills in it, `--cluster-secret-file` and `--ca` where they are absent.
pub fn complete(cli: &mut Cli) -> anyhow::Result<Completion> {
    let is_console = matches!(cli.command, Command::Console(_));
    let is_named_in_output = matches!(cli.command, Command::Cluster(_));
    let Some(mut flags) = Flags::of(&mut cli.command) else { return Ok(Completion::default()) };
    let secret = match flags.secret_file.as_deref() {
        None | Some(Some(_)) => DefaultSecret::None,
        // These pass the secret on, to a browser or to another address, which `meridian use` must not make them do.
        Some(None) if is_console || !flags.routers.is_empty() => DefaultSecret::SameSource,
        Some(None) => DefaultSecret::Any,
    };
    let request = Request {
        cluster: cli.cluster.as_deref(),
        ca: cli.ca.as_deref(),
        reach: flags.reach,
        secret,
    };
    let sources = Sources::from_environment();
    let selected = if flags.has_endpoint { None } else { sources.select(&request)? };
    let mut completion = Completion { is_named_in_output, ..Completion::default() };
    match selected {
        Some(selected) => {
            check_routers(&selected, flags.routers)?;
            cli.cluster = Some(selected.location.cluster.clone());
            cli.ca.clone_from(&selected.location.ca);
            if let Some(flag) = flags.secret_file.as_deref_mut().filter(|flag| flag.is_none()) {
                flag.clone_from(&selected.location.secret);
            }
            let is_shown_anyway = is_named_in_output && io::stdout().is_terminal();
            if cli.show_cluster
                || selected.is_implicit() && io::stderr().is_terminal() && !is_shown_anyway
            {
                errln!("{selected}");
            } else if selected.is_implicit() {
                completion.unannounced = Some(selected);
            }
        }
        None if !flags.has_endpoint && flags.reach != Reach::Flag => {
            return Err(sources.no_cluster());
        }
        None if !cli.show_cluster => {}
        None if flags.has_endpoint => errln!("Using the nodes that --endpoint names"),
        None => errln!("Using no existing cluster, because a drill needs --cluster for that"),
    }
    completion.secret =
        flags.secret_file.map(|file| file.clone().map_or(SecretSent::Nothing, SecretSent::From));
    Ok(completion)
}

/// Refuses to send a remembered secret to a router that the cluster file does not list.
fn check_routers(selected: &Selection, routers: &[String]) -> anyhow::Result<()> {
    let location = &selected.location;
    if routers.is_empty() || location.secret.is_none() || selected.origin != Origin::Remembered {
        return Ok(());
    }
    let listed = Cluster::read(&location.cluster)?.all_router_admins();
    if let Some(router) = routers.iter().find(|router| !listed.contains(router)) {
        bail!(
            "{} does not list the router {router}, so the remembered secret is not sent to it; give \
             --cluster-secret-file",
            location.cluster.display()
        );
    }
    Ok(())
}

impl Completion {
    /// Names the cluster of a failed command if nothing else has, and says what is wrong with a refused secret.
    pub fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        let is_named = self.is_named_in_output && output::has_written();
        if let Some(selected) = self.unannounced.as_ref().filter(|_| !is_named) {
            errln!("{selected}");
        }
        let Some(CallError::Refused { code: ErrorCode::SecretRequired, text, .. }) =
            error.downcast_ref::<CallError>()
        else {
            return error;
        };
        let explanation = match &self.secret {
            None => return error,
            Some(SecretSent::Nothing) => missing_secret(),
            Some(SecretSent::From(file)) => format!(
                "the cluster secret in {} is wrong; give this cluster's with --cluster-secret-file",
                file.display()
            ),
        };
        anyhow!(format!("{error:#}").replace(text.as_str(), &explanation))
    }
}

fn missing_secret() -> String {
    let advice = if selection::variable(SECRET_FILE_VARIABLE).is_some() {
        format!(
            ", because {SECRET_FILE_VARIABLE} applies only to the cluster that {CLUSTER_VARIABLE} names"
        )
    } else if selection::variable(SERVER_SECRET_VARIABLE).is_some() {
        format!(" or set {SECRET_FILE_VARIABLE}; only servers read {SERVER_SECRET_VARIABLE}")
    } else {
        ", or select the cluster's directory with `meridian use DIR`".to_owned()
    };
    format!("the cluster secret is missing; give --cluster-secret-file FILE{advice}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_config::{NODE_FIELDS, ROUTER_FIELDS};
    use meridian_drill::cluster::process::EXPLICIT_VARIABLE;

    #[test]
    fn the_variables_are_not_those_of_a_setting() {
        let variables = [CLUSTER_VARIABLE, SECRET_FILE_VARIABLE, EXPLICIT_VARIABLE];
        for setting in NODE_FIELDS.iter().chain(ROUTER_FIELDS) {
            assert!(!variables.contains(&setting.variable().as_str()));
        }
    }
}
