//! The command-line options of a drill.
//!
//! Tested below: the documented commands and defaults.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use meridian_base::limits::ITEM_BYTES_MAX;
use serde::Deserialize;

use crate::cli::consistency::ConsistencyArgs;
use crate::cli::durations::parse_duration;
pub use crate::cli::output::Output;
use crate::cli::schedule::ScheduleArgs;
use crate::report::Objectives;

/// The most padding that leaves room in an item for its key and its other attributes.
const PADDING_BYTES_MAX: usize = ITEM_BYTES_MAX - 100;

/// The global flags of `meridian`, which apply to every subcommand.
#[derive(Debug, Clone)]
pub struct GlobalOptions {
    /// `--cluster FILE`: the file of an existing cluster.
    pub cluster: Option<PathBuf>,
    /// `--output`.
    pub output: Output,
}

/// Arguments of `meridian drill run`.
#[derive(Debug, Clone, Args)]
pub struct RunArgs {
    /// A name that `drill list` shows, or a scenario file in TOML.
    #[arg(value_name = "SCENARIO")]
    pub file: PathBuf,
    /// The region for steps that name none; by default the one that serves the drill's clients.
    #[arg(long)]
    pub region: Option<String>,
    #[command(flatten)]
    pub common: ScenarioArgs,
}

/// Arguments of `meridian drill chaos`.
#[derive(Debug, Clone, Args)]
#[command(mut_arg("trials", |flag| flag.help("Number of trials [default: 1]")))]
#[command(mut_arg("rate", |flag| flag.help(
    "Writes per second, and as many reads [default: 100, or less if a playground does not sustain that]"
)))]
pub struct ChaosArgs {
    /// How long faults are injected: a number of minutes, or a duration such as 90s.
    #[arg(long, default_value = "5", value_parser = minutes)]
    pub minutes: Duration,
    #[command(flatten)]
    pub common: ScenarioArgs,
}

/// How a node fails while transactions are in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TransactionFault {
    /// SIGKILL; the node is restarted afterwards.
    Kill,
    /// SIGSTOP; the node is resumed afterwards.
    Stop,
    /// It stops reading, writing and accepting without closing anything.
    Blackhole,
}

/// Arguments of `meridian drill transactions`.
#[derive(Debug, Clone, Args)]
pub struct TransactionsArgs {
    /// How the node fails; by default each fault is used in turn.
    #[arg(long, value_enum)]
    pub fault: Option<TransactionFault>,
    /// Everything else.
    #[command(flatten)]
    pub common: ScenarioArgs,
}

/// How a region is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RegionFault {
    /// Every node is killed, so connections are reset: by --stop-node, by SIGKILL, or by a crash fault.
    Kill,
    /// SIGKILL to just over half of its nodes; the others keep running but cannot write.
    KillMajority,
    /// Every node stops reading, writing and accepting without closing anything.
    Blackhole,
    /// As root, for nodes in network namespaces: their packets are dropped.
    BlackholeNet,
    /// Every disk hangs, while the nodes keep responding to probes.
    HungDisks,
    /// Every disk sync takes 600 ms longer.
    SlowDisks,
    /// Every disk is full.
    FullDisks,
}

/// How a node is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum NodeFault {
    /// SIGKILL; the node is restarted afterwards.
    Kill,
    /// SIGSTOP; the node is resumed afterwards.
    Stop,
    /// Its clock is ten minutes ahead for a while; requires several regions.
    ClockAhead,
    /// Its clock is ten minutes behind for a while; requires several regions.
    ClockBehind,
    /// Its disk hangs, while it keeps responding to probes.
    HungDisk,
    /// Its disk is full for a while.
    FullDisk,
    /// SIGKILL; the node is restarted on an older copy of its data.
    OldDisk,
}

/// Arguments of `meridian drill region-loss`.
#[derive(Debug, Clone, Args)]
pub struct RegionLossArgs {
    /// How the region is lost.
    #[arg(long, value_enum, default_value_t = RegionFault::Kill)]
    pub fault: RegionFault,
    /// The region that is lost; by default the one that the router uses, or else the first one.
    #[arg(long, value_name = "REGION")]
    pub lose: Option<String>,
    /// Everything else.
    #[command(flatten)]
    pub common: ScenarioArgs,
}

/// Arguments of `meridian drill evacuate`.
#[derive(Debug, Clone, Args)]
pub struct EvacuateArgs {
    /// The region to evacuate; by default the one that the router uses, or else the first one.
    #[arg(long, value_name = "REGION")]
    pub lose: Option<String>,
    /// Everything else.
    #[command(flatten)]
    pub common: ScenarioArgs,
}

/// Arguments of `meridian drill node-loss`.
#[derive(Debug, Clone, Args)]
pub struct NodeLossArgs {
    /// How the node is lost.
    #[arg(long, value_enum, default_value_t = NodeFault::Kill)]
    pub fault: NodeFault,
    /// Everything else.
    #[command(flatten)]
    pub common: ScenarioArgs,
}

/// The load: flags of the command line, and the `[load]` table of a scenario file.
#[derive(Debug, Clone, Copy, Default, Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadArgs {
    /// Number of trials [default: 3].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub trials: Option<u32>,
    /// Writes per second, and as many reads [default: 300, or less if a playground does not sustain that].
    #[arg(long, value_parser = rate)]
    pub rate: Option<f64>,
    /// Clients that share the rate [default: 32].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub clients: Option<u16>,
    /// Padding of each item, in bytes [default: 100].
    #[arg(long, value_parser = item_bytes)]
    pub item_bytes: Option<usize>,
    /// Global indexes of the table; every write moves an entry of each [default: 0].
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub indexes: Option<u8>,
    /// Percentage of writes that go to hot keys [default: 10].
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub hot_percent: Option<u8>,
    /// Increments, conditional writes and transactions per second on a few counters, which reveal lost updates; 0
    /// disables them [default: the rate, but at most 60].
    #[arg(long, value_name = "RATE", value_parser = update_rate)]
    pub update_rate: Option<f64>,
}

/// [`LoadArgs`] after the defaults have been applied.
#[derive(Debug, Clone, Copy)]
pub struct LoadSettings {
    pub trials: u32,
    pub rate: f64,
    pub clients: u16,
    pub item_bytes: usize,
    pub indexes: u8,
    pub hot_percent: u8,
    pub update_rate: f64,
}

impl LoadArgs {
    /// Takes each value from the flags, then from the scenario, and then from the defaults.
    pub fn with_defaults(self, scenario: LoadArgs) -> LoadSettings {
        let rate = self.rate.or(scenario.rate).unwrap_or(300.0);
        LoadSettings {
            trials: self.trials.or(scenario.trials).unwrap_or(3),
            rate,
            clients: self.clients.or(scenario.clients).unwrap_or(32),
            item_bytes: self.item_bytes.or(scenario.item_bytes).unwrap_or(100),
            indexes: self.indexes.or(scenario.indexes).unwrap_or(0),
            hot_percent: self.hot_percent.or(scenario.hot_percent).unwrap_or(10),
            update_rate: self.update_rate.or(scenario.update_rate).unwrap_or(rate.min(60.0)),
        }
    }

    /// Validates the values from a file against the limits of the flags.
    pub fn check(self) -> anyhow::Result<()> {
        let load = self.with_defaults(LoadArgs::default());
        rate(&load.rate.to_string()).map_err(|reason| anyhow::anyhow!("`rate`: {reason}"))?;
        item_bytes(&load.item_bytes.to_string())
            .map_err(|reason| anyhow::anyhow!("`item_bytes`: {reason}"))?;
        if let Some(given) = self.update_rate {
            update_rate(&given.to_string())
                .map_err(|reason| anyhow::anyhow!("`update_rate`: {reason}"))?;
        }
        anyhow::ensure!(
            (1..=10_000).contains(&load.trials),
            "`trials` must be between 1 and 10000"
        );
        anyhow::ensure!((1..=1000).contains(&load.clients), "`clients` must be between 1 and 1000");
        anyhow::ensure!(load.indexes <= 2, "`indexes` must be at most 2");
        anyhow::ensure!(load.hot_percent <= 100, "`hot_percent` must be at most 100");
        Ok(())
    }
}

/// Whether a drill runs or only shows its plan, and how much it prints.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct ModeArgs {
    /// Check the cluster and show the plan, but change nothing and write no report.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Also print the figures that otherwise only the report has.
    #[arg(long)]
    pub details: bool,
}

/// How a drill reaches a cluster and restores it.
#[derive(Debug, Clone, Args)]
pub struct AccessArgs {
    /// The file that contains the cluster secret, if the cluster has one.
    #[arg(long, value_name = "FILE")]
    pub cluster_secret_file: Option<PathBuf>,
    /// Sign all calls with this access key instead, as printed by `admin key add --output json`. It needs the
    /// permission `operate`. Faults are then injected through the admin API, never by signals.
    #[arg(long, value_name = "FILE", conflicts_with = "cluster_secret_file")]
    pub access_key_file: Option<PathBuf>,
    /// Shell command that restarts the node NODE_ID, if no playground does.
    #[arg(long, value_name = "COMMAND")]
    pub start_node: Option<String>,
    /// Where drills record their changes for `drill cleanup` [default: ~/.local/state/meridian/drills].
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
}

/// The objectives and the stop condition of a drill.
#[derive(Debug, Clone, Args)]
pub struct LimitArgs {
    /// Exit with status 3 if the RTO of a trial, or of a table that should fail over, is longer.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub rto_max: Option<Duration>,
    /// Exit with status 3 if the RPO of a trial, or of a table that should fail over, is longer.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub rpo_max: Option<Duration>,
    /// A URL that must return a status of 2xx, or a shell command that must succeed. It is checked every second; when
    /// it fails, the drill stops and undoes its changes.
    #[arg(long, value_name = "URL|COMMAND")]
    pub abort_unless: Option<String>,
}

impl LimitArgs {
    /// Takes each objective from the flags, and otherwise from the scenario.
    pub fn with_defaults(&self, scenario: Objectives) -> Objectives {
        Objectives {
            rto_max: self.rto_max.or(scenario.rto_max),
            rpo_max: self.rpo_max.or(scenario.rpo_max),
            ..scenario
        }
    }
}

/// The options of every drill that plays a scenario.
#[derive(Debug, Clone, Args)]
pub struct ScenarioArgs {
    #[command(flatten)]
    pub load: LoadArgs,
    #[command(flatten)]
    pub limits: LimitArgs,
    #[command(flatten)]
    pub consistency: ConsistencyArgs,
    #[command(flatten)]
    pub mode: ModeArgs,
    /// Send the clients' requests to this load balancer or DNS name instead of the cluster file's router. It may lead to
    /// routers, or directly to the nodes. Requires --cluster.
    #[arg(long, value_name = "URL", value_parser = url)]
    pub via: Option<String>,
    /// In an evacuation, leave the tables without a replica in service in their region, instead of refusing. An
    /// unattended drill always does.
    #[arg(long)]
    pub keep_regional: bool,
    #[command(flatten)]
    pub schedule: ScheduleArgs,
    /// Print each phase and event on stderr when it begins.
    #[arg(long)]
    pub verbose: bool,
    /// Round trip between the regions of the playground.
    #[arg(long, default_value = "60ms", value_parser = parse_duration)]
    pub latency: Duration,
    /// Names of the regions of the playground; by default three, or one for most node drills.
    #[arg(long, value_delimiter = ',', value_name = "REGION,…")]
    pub regions: Vec<String>,
    /// Nodes in each region of the playground.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=10))]
    pub nodes_per_region: u16,
    /// Storage engine of the playground.
    #[arg(long)]
    pub engine: Option<String>,
    /// The playground's data directory; by default a temporary one.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Shell command that runs your own load or test during each trial, with the clients' URL in DRILL_ENDPOINT and
    /// AWS_ENDPOINT_URL_DYNAMODB. The drill exits with status 3 if the command fails.
    #[arg(long, value_name = "COMMAND", value_parser = command)]
    pub workload: Option<String>,
    /// How long the workload may continue after a trial before it gets SIGTERM.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration, requires = "workload")]
    pub workload_wait: Duration,
    /// Where `report.html`, `report.json` and `junit.xml` are written; `history` in it keeps a copy of every report.
    #[arg(long, value_name = "DIR", default_value = "drill-report")]
    pub report: PathBuf,
    /// The 99th percentile latency up to which the load counts as recovered [default: 500ms, unless the scenario
    /// sets another].
    #[arg(long, value_parser = parse_duration)]
    pub p99_limit: Option<Duration>,
    /// Load before the fault.
    #[arg(long, default_value = "5s", value_parser = parse_duration)]
    pub warmup: Duration,
    /// Maximum random addition to the warm-up, so that faults hit timers at every phase.
    #[arg(long, default_value = "2s", value_parser = parse_duration)]
    pub warmup_jitter: Duration,
    /// Duration of the load after the failback.
    #[arg(long, default_value = "3s", value_parser = parse_duration)]
    pub cooldown: Duration,
    /// Timeout for recovery, after which a trial is abandoned.
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    pub recovery_timeout: Duration,
    /// How long latency must stay within --p99-limit for the load to count as recovered.
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub window: Duration,
    #[command(flatten)]
    pub access: AccessArgs,
    /// Shell command that kills the node NODE_ID, for example through ssh or kubectl.
    #[arg(long, value_name = "COMMAND")]
    pub stop_node: Option<String>,
    /// Seed for timing, keys and chaos steps; by default random, and printed.
    #[arg(long)]
    pub seed: Option<u64>,
}

/// Arguments of `meridian drill compare`.
#[derive(Debug, Clone, Args)]
pub struct CompareArgs {
    /// Each a `report.json` or its directory. One report is compared with the latest, and without any the latest
    /// two are compared.
    #[arg(value_name = "REPORT", num_args = 0..=2)]
    pub reports: Vec<PathBuf>,
    /// Where the latest reports are.
    #[arg(long, value_name = "DIR", default_value = "drill-report")]
    pub report: PathBuf,
}

/// Rejects an empty command, which an unset variable can produce and which would always succeed.
fn command(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        Err("give a shell command".to_owned())
    } else {
        Ok(text.to_owned())
    }
}

/// Accepts an HTTP or HTTPS URL that has only a host and a port, because a client would ignore anything else.
pub(crate) fn url(text: &str) -> Result<String, String> {
    let text = text.strip_suffix('/').unwrap_or(text);
    let is_plain = |uri: http::Uri| {
        let scheme = uri.scheme_str().filter(|scheme| matches!(*scheme, "http" | "https"));
        let host = uri.host().filter(|host| !host.is_empty());
        let port = uri.port_u16().filter(|port| *port > 0);
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        scheme.zip(host).is_some_and(|(scheme, host)| text == format!("{scheme}://{host}{port}"))
    };
    if text.parse().is_ok_and(is_plain) {
        return Ok(text.to_owned());
    }
    Err("give a URL such as https://db.example:8000, without a user or a path".to_owned())
}

fn update_rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if rate == 0.0 || (0.1..=10_000.0).contains(&rate) => Ok(rate),
        Ok(_) | Err(_) => Err("give 0, or a rate between 0.1 and 10,000 a second".to_owned()),
    }
}

/// Parses the length of a chaos run.
fn minutes(text: &str) -> Result<Duration, String> {
    let as_duration = |_| parse_duration(text).map(|duration| duration.as_secs_f64() / 60.0);
    match text.parse::<f64>().or_else(as_duration) {
        Ok(minutes) if (0.25..=720.0).contains(&minutes) => {
            Ok(Duration::from_secs_f64(minutes * 60.0))
        }
        Ok(_) | Err(_) => Err("give a duration between 15s and 12h".to_owned()),
    }
}

pub(crate) fn item_bytes(text: &str) -> Result<usize, String> {
    match text.parse::<usize>() {
        Ok(bytes) if bytes <= PADDING_BYTES_MAX => Ok(bytes),
        Ok(_) | Err(_) => Err(format!(
            "give at most {PADDING_BYTES_MAX} bytes, because an item is limited to 400 KB"
        )),
    }
}

/// Parses a rate. The lower limit keeps the interval between a client's requests representable.
pub(crate) fn rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if (0.001..=1e7).contains(&rate) => Ok(rate),
        Ok(_) => Err("the rate must be between 0.001 and 10,000,000 per second".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command::{DrillArgs, DrillCommand};
    use clap::Parser as _;

    #[derive(clap::Parser)]
    struct Program {
        #[command(flatten)]
        drill: DrillArgs,
    }

    #[test]
    fn the_commands_of_the_documentation_parse() {
        for line in [
            "drill region-loss",
            "drill run crash.toml --yes --rto-max 2s --abort-unless true --stop-node x --start-node y",
            "drill chaos --minutes 3 --seed 1",
            "drill cleanup --state-dir d",
            "drill evacuate --unattended --allow-unavailable scratch-*,logs --lease 2m",
            "drill list",
            "drill region-loss --via https://db.example",
            "drill region-loss --via http://[::1]:8000/",
            "drill evacuate --keep-regional --dry-run",
            "drill vault-recovery --yes --details",
            "drill compare",
            "drill compare old new",
            "drill evacuate --workload ./test.sh --workload-wait 1m --update-rate 0",
            "drill restore --rto-max 1m --rpo-max 0",
            "drill region-loss --trials 10 --rate 300 --fault blackhole --lose us-east-1",
            "drill region-loss --fault blackhole-net --latency 60ms --report out",
            "drill evacuate --trials 10 --item-bytes 409500",
            "drill node-loss --trials 20 --fault stop",
            "drill node-loss --fault clock-ahead --latency 60ms",
            "drill node-loss --fault old-disk",
            "drill restore --trials 10 --items 200000 --rate 500 --partitions 6",
            "drill restore --restore-bytes-per-s-max 5000000 --pairs 5 --report out --seed 7",
        ] {
            Program::try_parse_from(line.split(' ')).unwrap();
        }
        for line in [
            "drill",
            "drill region-loss --rate 0",
            "drill region-loss --latency 60",
            "drill region-loss --rate 1e-300",
            "drill region-loss --item-bytes 409501",
            "drill restore --item-bytes 409501",
            "drill region-rebuild --item-bytes 409501",
            "drill vault-recovery --item-bytes 409501",
            "drill restore --pairs 10001",
            "drill restore --items 0",
            "drill compare a b c",
            "drill evacuate --via db.example:8000",
            "drill evacuate --via http://db.example:80000",
            "drill evacuate --via http://db.example:0",
            "drill evacuate --via http://:8000",
            "drill evacuate --via http://db.example/dynamodb",
            "drill evacuate --via http://user:password@db.example",
            "drill cleanup --dry-run",
            "drill evacuate --workload=",
            "drill evacuate --workload-wait 1m",
            "drill region-loss --unattended --stop-node x",
            "drill evacuate --allow-unavailable logs",
            "drill region-loss --allow-lost-updates logs",
            "drill evacuate --lease 1s",
        ] {
            assert!(Program::try_parse_from(line.split(' ')).is_err(), "{line}");
        }
    }

    #[test]
    fn defaults_are_those_of_the_documentation() {
        let program = Program::try_parse_from(["drill", "region-loss"]).unwrap();
        let DrillCommand::RegionLoss(args) = program.drill.command else { panic!("another") };
        assert_eq!(args.fault, RegionFault::Kill);
        let load = args.common.load.with_defaults(LoadArgs::default());
        assert_eq!((load.trials, load.rate), (3, 300.0));
        assert_eq!(args.common.latency, Duration::from_millis(60));
    }
}
