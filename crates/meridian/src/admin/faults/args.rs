//! The command line of `meridian admin fault`.
//!
//! Tested below.

use anyhow::{Context, bail, ensure};
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use meridian_admin::fault::{FaultKind, Target, Traffic};
use meridian_drill::cli::durations::parse_duration;
use std::time::Duration;

/// Injected faults.
#[derive(Debug, Subcommand)]
pub enum FaultCommand {
    /// Inject a fault that ends by itself. The nodes need `allow_faults = true`.
    Start(StartArgs),
    /// Show the active faults of all nodes.
    List,
    /// End a fault, or all faults, now.
    Stop {
        /// Id of the fault; all faults if absent.
        id: Option<String>,
    },
}

/// Arguments of `admin fault start`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true).args(["region", "node"])))]
pub struct StartArgs {
    /// What happens to the target.
    kind: Kind,
    /// Target all nodes of a region.
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// Target only this zone of the region.
    #[arg(long, value_name = "ZONE", requires = "region", conflicts_with = "node")]
    zone: Option<String>,
    /// Target one node.
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    /// How long the fault lasts, such as 30s; at most 12h.
    #[arg(long = "for", value_name = "SPAN", value_parser = parse_duration)]
    pub duration: Duration,
    /// For isolate: which peer traffic is dropped [default: both].
    #[arg(long, value_name = "both|inbound|outbound|control", value_parser = traffic)]
    traffic: Option<Traffic>,
    /// For delay and slow-disk: the time added to each round trip or sync, such as 200ms.
    #[arg(long, value_name = "SPAN", value_parser = parse_duration)]
    delay: Option<Duration>,
    /// For slow-disk: syncs block until the fault ends.
    #[arg(long, conflicts_with = "delay")]
    hang: bool,
    /// For cut and bandwidth: the region at the other end of the link.
    #[arg(long, value_name = "REGION", conflicts_with_all = ["zone", "node"])]
    peer_region: Option<String>,
    /// For bandwidth: the limit of each direction, at least 10000.
    #[arg(long, value_name = "BYTES")]
    bytes_per_s: Option<u64>,
    /// For pause-replication: a table to pause; may be repeated [default: all tables].
    #[arg(long, value_name = "TABLE")]
    table: Vec<String>,
    /// For clock: how far the clock is ahead, such as 5m, or behind, such as -5m.
    #[arg(long, value_name = "SPAN", allow_hyphen_values = true, value_parser = offset_ms)]
    offset: Option<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// The process dies without cleanup; only its admin port stays open.
    Crash,
    /// Client and peer connections stall without being closed.
    Blackhole,
    /// Peer traffic is dropped; clients are still served.
    Isolate,
    /// Peer and client traffic is delayed.
    Delay,
    /// Peer traffic between two regions is dropped.
    Cut,
    /// Peer traffic between two regions is limited.
    Bandwidth,
    /// Replication to and from a region stops.
    PauseReplication,
    /// The wall clock is wrong.
    Clock,
    /// The data directory has no free space.
    FullDisk,
    /// Syncs of the data directory are delayed, or hang.
    SlowDisk,
}

fn traffic(text: &str) -> Result<Traffic, String> {
    serde_json::from_value(text.into())
        .map_err(|_| "write both, inbound, outbound or control".to_owned())
}

fn offset_ms(text: &str) -> Result<i64, String> {
    let size = parse_duration(text.strip_prefix(['-', '+']).unwrap_or(text))?;
    let ms = i64::try_from(size.as_millis()).map_err(|_| format!("{text} is too large"))?;
    Ok(if text.starts_with('-') { -ms } else { ms })
}

impl StartArgs {
    pub fn target(&self) -> anyhow::Result<Target> {
        Ok(match (self.node, self.region.clone(), self.zone.clone()) {
            (Some(node), ..) => Target::Node { node },
            (None, Some(region), Some(zone)) => Target::Zone { region, zone },
            (None, Some(region), None) => Target::Region { region },
            (None, None, _) => bail!("give --region or --node"),
        })
    }

    pub fn kind(&self) -> anyhow::Result<FaultKind> {
        for (is_given, option, kind, name) in [
            (self.traffic.is_some(), "--traffic", Kind::Isolate, "isolate"),
            (self.hang, "--hang", Kind::SlowDisk, "slow-disk"),
            (!self.table.is_empty(), "--table", Kind::PauseReplication, "pause-replication"),
            (self.bytes_per_s.is_some(), "--bytes-per-s", Kind::Bandwidth, "bandwidth"),
            (self.offset.is_some(), "--offset", Kind::Clock, "clock"),
        ] {
            ensure!(!is_given || self.kind == kind, "{option} applies only to the fault {name}");
        }
        ensure!(
            self.delay.is_none() || matches!(self.kind, Kind::Delay | Kind::SlowDisk),
            "--delay applies only to the faults delay and slow-disk"
        );
        ensure!(
            self.peer_region.is_none() || matches!(self.kind, Kind::Cut | Kind::Bandwidth),
            "--peer-region applies only to the faults cut and bandwidth"
        );
        let peer_region = || {
            self.peer_region.clone().context("give the other end of the link with --peer-region")
        };
        let delay_ms = self.delay.map(|delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));
        Ok(match self.kind {
            Kind::Crash => FaultKind::Crash,
            Kind::Blackhole => FaultKind::Blackhole,
            Kind::Isolate => FaultKind::Isolate { traffic: self.traffic.unwrap_or_default() },
            Kind::Delay => FaultKind::Delay {
                delay_ms: delay_ms.context("the fault delay needs --delay, such as 200ms")?,
            },
            Kind::Cut => FaultKind::Cut { peer_region: peer_region()? },
            Kind::Bandwidth => FaultKind::Bandwidth {
                peer_region: peer_region()?,
                bytes_per_s: self
                    .bytes_per_s
                    .context("the fault bandwidth needs --bytes-per-s, such as 1000000")?,
            },
            Kind::PauseReplication => FaultKind::PauseReplication { tables: self.table.clone() },
            Kind::Clock => FaultKind::Clock {
                offset_ms: self.offset.context("the fault clock needs --offset, such as -5m")?,
            },
            Kind::FullDisk => FaultKind::FullDisk,
            Kind::SlowDisk => {
                ensure!(
                    self.hang || delay_ms.is_some(),
                    "the fault slow-disk needs --hang or --delay, such as 400ms"
                );
                FaultKind::SlowDisk { delay_ms: delay_ms.unwrap_or(0), hang: self.hang }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: StartArgs,
    }

    fn parse(line: &str) -> anyhow::Result<String> {
        let Line { args } = Line::try_parse_from(std::iter::once("start").chain(line.split(' ')))?;
        Ok(format!("{} on {}", args.kind()?, args.target()?))
    }

    #[test]
    fn each_kind_takes_its_own_options() {
        for (line, fault) in [
            ("clock --offset -5m --node 1 --for 1s", "clock (-300 s) on node 1"),
            ("slow-disk --delay 400ms --node 1 --for 1s", "slow-disk (400 ms) on node 1"),
            ("cut --region r --peer-region s --for 1s", "cut (link to s) on r"),
            (
                "bandwidth --region r --peer-region s --bytes-per-s 20000 --for 1s",
                "bandwidth (20000 bytes/s on the link to s) on r",
            ),
            ("slow-disk --hang --region r --for 1s", "slow-disk (hung) on r"),
            ("isolate --traffic inbound --region r --for 1s", "isolate (inbound) on r"),
            ("delay --delay 0.2s --region r --zone a --for 1s", "delay (200 ms) on zone a of r"),
            (
                "pause-replication --table a --table b --region r --for 1s",
                "pause-replication (a, b) on r",
            ),
        ] {
            assert_eq!(parse(line).unwrap(), fault);
        }
        for line in [
            "crash --node 1",
            "crash --for 1s",
            "crash --node 1 --region r --for 1s",
            "crash --node 1 --zone a --for 1s",
            "crash --node 1 --for 1s --delay 1s",
            "clock --node 1 --for 1s",
            "cut --region r --for 1s",
            "cut --node 1 --peer-region s --for 1s",
            "cut --region r --peer-region s --bytes-per-s 20000 --for 1s",
            "bandwidth --region r --peer-region s --for 1s",
            "isolate --region r --peer-region s --for 1s",
            "delay --node 1 --for 1s",
            "delay --node 1 --for 1s --hang",
            "slow-disk --node 1 --for 1s",
            "slow-disk --node 1 --for 1s --hang --delay 1s",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
