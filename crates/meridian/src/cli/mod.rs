//! The top level of the command line. Each command defines its own arguments.

pub mod environment;
pub mod help;
mod spellings;
mod tips;

use crate::admin::AdminArgs;
use crate::cert::CertArgs;
use crate::commands::ClusterCommand;
use crate::commands::use_cluster::UseArgs;
use crate::console::ConsoleArgs;
use crate::deploy::DeployArgs;
use crate::dev::DevArgs;
use crate::migrate::MigrateArgs;
use crate::playground::PlaygroundArgs;
use crate::recover::RecoverArgs;
use crate::serve::ConfigArgs;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use meridian_drill::bench::BenchArgs;
use meridian_drill::monitor::MonitorArgs;
use meridian_drill::period_report::ReportArgs;
use meridian_drill::verify::VerifyArgs;
use meridian_drill::{DrillArgs, Output};
use std::ffi::OsString;
use std::path::PathBuf;

const GLOBAL: &str = "Global options";

/// A DynamoDB-compatible, multi-region database.
#[derive(Debug, Parser)]
#[command(name = "meridian", version, propagate_version = true)]
#[command(long_version = env!("MERIDIAN_LONG_VERSION"))]
pub struct Cli {
    /// The directory or the cluster.json of a cluster [default: $MERIDIAN_CLUSTER, `meridian use`, or your running dev
    /// or playground; none for a drill].
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "PATH")]
    pub cluster: Option<PathBuf>,
    /// Say on stderr which cluster is used, and why.
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub show_cluster: bool,
    /// The certificate authorities to trust [default: `ca` in the cluster file, $AWS_CA_BUNDLE, or the system's].
    #[arg(long, global = true, help_heading = GLOBAL, hide_short_help = true, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// The client certificate to present; one with the role `admin` replaces the cluster secret.
    #[arg(long, global = true, help_heading = GLOBAL, hide_short_help = true, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// The private key of the client certificate.
    #[arg(long, global = true, help_heading = GLOBAL, hide_short_help = true, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// The format of results on stdout.
    #[arg(long, short, global = true, help_heading = GLOBAL, value_enum, default_value_t = Output::Text)]
    pub output: Output,
    /// The same as --output json.
    #[arg(long, global = true, help_heading = GLOBAL, conflicts_with = "output")]
    json: bool,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    #[command(flatten)]
    Cluster(ClusterCommand),
    /// Select the cluster of later commands, or show which one is selected.
    Use(UseArgs),
    /// Run one node of one region in this process, for development.
    Dev(DevArgs),
    /// Run several regions on this machine, with latency between them.
    Playground(PlaygroundArgs),
    /// Run one node of a cluster.
    Serve(ConfigArgs),
    /// Repair the data directory of a stopped node after a disk was lost or rolled back.
    Recover(RecoverArgs),
    /// Run the global endpoint of a cluster.
    Router(ConfigArgs),
    /// Inspect and change a cluster in detail: regions, nodes, tables, backups and access.
    Admin(AdminArgs),
    /// Serve the web console of a cluster.
    Console(ConsoleArgs),
    /// Generate the certificates of a cluster.
    Cert(CertArgs),
    /// Set up a cluster: turn a topology file into the configuration of its hosts.
    Deploy(DeployArgs),
    /// Move live tables from one DynamoDB endpoint to another.
    Migrate(Box<MigrateArgs>),
    /// Rehearse the loss of a region or a node, and measure RTO and RPO.
    Drill(Box<DrillArgs>),
    /// Watch a cluster with a light, continuous load, and report every outage.
    Monitor(MonitorArgs),
    /// Show whether each table met its RTO and RPO in the drills and outages of a period.
    Report(ReportArgs),
    /// Compare the replicas of each partition, and the regions of each global table.
    Verify(VerifyArgs),
    /// Measure an endpoint under load.
    Bench(BenchArgs),
    /// Print the completion script for a shell.
    Completion {
        /// The shell that loads the script.
        shell: clap_complete::Shell,
    },
    /// Print the release and the commit.
    Version,
    /// Write a man page for each command.
    #[command(hide = true)]
    Man {
        /// The directory for the pages, which is created if necessary.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
}

impl Command {
    /// Whether the command runs until it is stopped.
    pub fn is_server(&self) -> bool {
        use Command::*;
        matches!(self, Dev(_) | Serve(_) | Router(_) | Playground(_) | Console(_) | Monitor(_))
    }
}

/// All commands and flags, with their common spellings.
pub fn definition() -> clap::Command {
    spellings::apply(Cli::command())
}

/// Parses a command line that begins with the name of the program. Requested help is also an error.
pub fn parse_words(words: Vec<OsString>) -> Result<Cli, clap::Error> {
    let matches = help::command().try_get_matches_from(&words).map_err(|error| {
        let words = Vec::from_iter(words.iter().map(|word| word.to_string_lossy().into_owned()));
        tips::add(error, &definition(), &words)
    })?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    if cli.json {
        cli.output = Output::Json;
    }
    Ok(cli)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        help::command().debug_assert();
    }

    #[test]
    fn the_commands_of_the_documentation_parse() {
        for line in [
            "dev",
            "dev --listen 127.0.0.1:0 --in-memory",
            "dev --data-dir d --engine sled --partitions 1",
            "playground",
            "playground --regions us-east-1,eu-west-1 --nodes-per-region 1 --base-port 9000 \
             --data-dir d --latency 0 --engine sled --output json",
            "serve --config node.toml --set partitions=8 --check-config",
            "router --config router.toml --print-config",
            "admin --cluster c.json status",
            "admin status --cluster c.json --output json",
            "--cluster c.json admin regions",
            "admin tables --endpoint http://127.0.0.1:8100",
            "admin region fail us-east-1 --override-epoch 4",
            "admin region fail us-east-1 --without-majority",
            "admin --in eu-west-1 node drain 4",
            "admin status --in eu-west-1",
            "admin status --check --router http://a:8100 --router http://b:8100",
            "admin region fail us-east-1 --without-majority --in eu-west-1",
            "admin region failback us-east-1",
            "admin region evacuate us-east-1 --to eu-west-1",
            "admin region evacuate us-east-1 --abort",
            "admin node start 1",
            "admin node add 4",
            "admin node drain 4",
            "admin node remove 4",
            "admin cluster init --nodes 9",
            "admin conflicts t",
            "admin lag",
            "admin status --watch --output json",
            "man --out pages",
            "admin fault start crash --region us-east-1 --zone a --for 30s",
            "admin fault list",
            "admin fault stop",
            "admin tasks",
            "admin archive list --in us-east-1",
            "admin archive rewrap",
            "admin archive check-keys",
            "admin archive delete 3 --backup --from-cluster 0000000000000007 --from-region a --yes",
            "admin archive rebuild --from-cluster 0000000000000007 --from-region us-east-1 \
             --at 2026-11-28T07:30:59.250Z --table music --table films",
            "admin restore music music-restored --at 2026-11-28T07:30:59Z --all-settings",
            "admin restore 3 films --from-cluster 0000000000000007 --from-region eu-west-1",
            "admin restore 3 films --backup",
            "admin backup verify music --every 1d",
            "admin table swap music music-restored",
            "admin table drop music-restored",
            "admin table set-rpo music 10s",
            "admin table set-rpo music off",
            "admin user add alice --admin look,operate",
            "admin user list",
            "admin user rights alice",
            "admin user rights alice identities",
            "admin user remove alice",
            "admin group add readers",
            "admin group join readers alice",
            "admin role add batch",
            "admin role issue batch --for 15m --session night",
            "admin policy put reads reads.json",
            "admin policy put own own.json --user alice",
            "admin policy attach reads --group readers",
            "admin policy show reads",
            "admin key add alice --output json",
            "admin key add alice --for 1d",
            "admin key off MDAKX",
            "admin status --access-key-file alice.json",
            "playground --require-access-keys",
            "cert ca prod",
            "cert node 4 --host 10.1.0.11 --host db-4.example --dir certificates",
            "cert client router --host db.example --force",
            "drill region-loss --trials 10 --rate 300 --fault blackhole --output json",
            "drill --cluster c.json node-loss",
            "drill restore --trials 10 --restore-bytes-per-s-max 5000000 --pairs 5",
            "playground --restore-bytes-per-s-max 5000000",
            "verify t --cluster c.json",
            "verify t --cluster c.json --ca ca.crt",
            "--ca ca.crt --cert admin.crt --key admin.key admin status --endpoint https://db:8100",
            "dev --tls",
            "dev --no-console",
            "playground --listen-console 127.0.0.1:9000",
            "playground --tls",
            "--cluster c.json verify",
            "bench --endpoint http://127.0.0.1:8000 --op put --closed",
        ] {
            let words = std::iter::once("meridian").chain(line.split_whitespace());
            Cli::try_parse_from(words).unwrap_or_else(|e| panic!("{line}: {e}"));
        }
    }

    #[test]
    fn the_units_run_commands_that_parse() {
        let units = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/systemd");
        for unit in ["meridian.service", "meridian-router.service"] {
            let text = std::fs::read_to_string(format!("{units}/{unit}")).unwrap();
            let starts: Vec<&str> =
                text.lines().filter_map(|l| l.strip_prefix("ExecStart=/usr/bin/env ")).collect();
            assert_eq!(starts.len(), 1, "{unit}");
            Cli::try_parse_from(starts[0].split(' ')).unwrap();
            assert!(text.contains("Restart=always"), "{unit}");
        }
    }

    #[test]
    fn the_drill_unit_runs_an_unattended_drill() {
        let unit =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/systemd/meridian-drill.service");
        let text = std::fs::read_to_string(unit).unwrap();
        let setting =
            |prefix: &str| text.lines().find_map(|line| line.strip_prefix(prefix)).unwrap();
        let line =
            setting("ExecStart=/usr/bin/env ").replace("$DRILL", setting("Environment=DRILL="));
        let parsed = format!("{:?}", Cli::try_parse_from(line.split(' ')).unwrap());
        assert!(parsed.contains("unattended: true"), "{parsed}");
    }

    #[test]
    fn the_long_version_adds_the_commit_to_the_release() {
        let printed = |flag| Cli::try_parse_from(["meridian", flag]).unwrap_err().to_string();
        let release = concat!("meridian ", env!("CARGO_PKG_VERSION"));
        assert_eq!(printed("-V"), format!("{release}\n"));
        let long = printed("--version");
        assert_eq!(long, concat!("meridian ", env!("MERIDIAN_LONG_VERSION"), "\n"));
        let commit = long.strip_prefix(release).unwrap();
        assert!(commit == "\n" || commit.starts_with(" (") && commit.ends_with(")\n"), "{long}");
    }

    #[test]
    fn the_permission_read_is_sent_as_look() {
        for line in ["admin user add a --admin read,operate", "admin role rights a read,operate"] {
            let words = std::iter::once("meridian").chain(line.split_whitespace());
            let parsed = format!("{:?}", Cli::try_parse_from(words).unwrap());
            assert!(parsed.contains(r#"["look", "operate"]"#), "{parsed}");
        }
    }

    #[test]
    fn wrong_lines_are_refused() {
        for line in [
            "",
            "dev --in-memory --data-dir d",
            "dev --in-memory --engine sled",
            "dev --engine rocksdb",
            "dev --listen-console 0.0.0.0:9000",
            "console --host https://console.example",
            "playground --nodes-per-region 11",
            "playground --regions us_east",
            "playground --latency 60",
            "serve",
            "admin region fail",
            "admin status --watch 0",
            "completion csh",
            "admin status --cert admin.crt",
            "admin user add alice --admin root",
            "admin policy attach reads --group readers --user alice",
            "admin status --access-key-file a --cluster-secret-file b",
        ] {
            let words = std::iter::once("meridian").chain(line.split_whitespace());
            assert!(Cli::try_parse_from(words).is_err(), "{line}");
        }
    }
}
