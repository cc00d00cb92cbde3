//! The flags that choose the consistency mode of the table that a drill or the monitor writes to.
//!
//! Tested below.

use std::time::Duration;

use anyhow::ensure;
use clap::{Args, ValueEnum};
use meridian_control::rpo_limit::RpoLimit;
use meridian_control::strong;

use crate::cli::durations::rpo_limit;

/// An RPO limit holds for each partition. Across a table, the missing writes also span the differences in their lag.
const LAG_TOLERANCE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Consistency {
    Eventual,
    Bounded,
    Strong,
}

#[derive(Debug, Clone, Default, Args)]
pub struct ConsistencyArgs {
    /// The mode of the table; `bounded` gives it an RPO limit [default: eventual].
    #[arg(long, value_name = "MODE", value_enum)]
    consistency: Option<Consistency>,
    /// The limit of `--consistency bounded`. One second more is the default of --rpo-max [default: 5s].
    #[arg(long, value_name = "DURATION", value_parser = rpo_limit)]
    rpo_limit: Option<RpoLimit>,
    /// The third region of `--consistency strong`, if there are two data regions [default: the cluster's witness].
    #[arg(long, value_name = "REGION")]
    pub witness: Option<String>,
}

impl ConsistencyArgs {
    /// Makes the cluster's only witness the default of `--witness`, if a strong table needs it as its third region.
    pub fn default_witness(&mut self, witnesses: &[String], data_regions: usize) {
        if let [witness] = witnesses
            && self.is_strong()
            && data_regions + 1 == strong::REGIONS
        {
            self.witness.get_or_insert_with(|| witness.clone());
        }
    }

    /// Checks that the flags are compatible with each other and with the regions that get a replica.
    pub fn check(&self, regions: &[&str]) -> anyhow::Result<()> {
        let is_bounded = self.limit().is_some();
        ensure!(self.rpo_limit.is_none() || is_bounded, "--rpo-limit needs --consistency bounded");
        ensure!(!is_bounded || regions.len() > 1, "--consistency bounded needs a second region");
        if let Some(witness) = &self.witness {
            ensure!(self.is_strong(), "--witness needs --consistency strong");
            ensure!(
                !regions.contains(&witness.as_str()),
                "the witness {witness} serves no clients, so the cluster file and its router must not list it"
            );
        }
        ensure!(
            !self.is_strong() || regions.len() + self.witness.iter().len() == strong::REGIONS,
            "--consistency strong needs three regions, or two and --witness, but there are: {}",
            regions.join(", ")
        );
        Ok(())
    }

    pub fn is_given(&self) -> bool {
        self.consistency.is_some()
    }

    pub fn is_strong(&self) -> bool {
        self.consistency == Some(Consistency::Strong)
    }

    pub fn limit(&self) -> Option<RpoLimit> {
        let is_bounded = self.consistency == Some(Consistency::Bounded);
        is_bounded.then(|| self.rpo_limit.unwrap_or(RpoLimit::MIN))
    }

    /// The highest RPO that the mode permits clients to measure. An eventually consistent table has no limit.
    pub fn rpo_max(&self) -> Option<Duration> {
        let bounded = self.limit().map(|limit| Duration::from_millis(limit.ms()) + LAG_TOLERANCE);
        bounded.or(self.is_strong().then_some(Duration::ZERO))
    }

    /// The row for a report's settings, if a mode was given.
    pub fn setting(&self) -> Option<(String, String)> {
        let value = match (self.consistency?, &self.witness) {
            (Consistency::Eventual, _) => "eventual".to_owned(),
            (Consistency::Bounded, _) => format!("bounded, RPO limit {}", self.limit()?),
            (Consistency::Strong, None) => "strong".to_owned(),
            (Consistency::Strong, Some(witness)) => format!("strong, witness {witness}"),
        };
        Some(("consistency".to_owned(), value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;

    #[derive(clap::Parser)]
    struct Program {
        #[command(flatten)]
        consistency: ConsistencyArgs,
    }

    fn rpo_max_s(line: &str, regions: usize) -> Result<Option<u64>, String> {
        let words = ["drill"].into_iter().chain(line.split_whitespace());
        let args = Program::try_parse_from(words).map_err(|error| error.to_string())?.consistency;
        args.check(&["a", "b", "c", "d"][..regions]).map_err(|error| error.to_string())?;
        Ok(args.rpo_max().map(|rpo| rpo.as_secs()))
    }

    #[test]
    fn the_mode_determines_the_rpo_objective() {
        for (line, regions, seconds) in [
            ("", 1, None),
            ("--consistency eventual", 2, None),
            ("--consistency bounded", 2, Some(6)),
            ("--consistency bounded --rpo-limit 1m", 4, Some(61)),
            ("--consistency strong", 3, Some(0)),
            ("--consistency strong --witness c", 2, Some(0)),
        ] {
            assert_eq!(rpo_max_s(line, regions), Ok(seconds), "{line}");
        }
    }

    #[test]
    fn a_strong_table_in_two_regions_uses_the_witness_of_the_cluster() {
        for (line, regions, expected) in [
            ("drill --consistency strong", 2, Some("w")),
            ("drill --consistency strong --witness x", 2, Some("x")),
            ("drill --consistency strong", 3, None),
            ("drill", 2, None),
        ] {
            let mut args = Program::parse_from(line.split(' ')).consistency;
            args.default_witness(&["w".to_owned()], regions);
            assert_eq!(args.witness.as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn flags_must_fit_the_mode_and_the_regions() {
        for (line, regions, reason) in [
            ("--consistency bounded --rpo-limit 4s", 2, "at least 5s"),
            ("--consistency strong --rpo-limit 10s", 3, "needs --consistency bounded"),
            ("--consistency bounded", 1, "needs a second region"),
            ("--witness c", 2, "needs --consistency strong"),
            ("--consistency strong", 2, "needs three regions"),
            ("--consistency strong", 4, "needs three regions"),
            ("--consistency strong --witness d", 3, "needs three regions"),
            ("--consistency strong --witness b", 2, "must not list it"),
        ] {
            assert!(rpo_max_s(line, regions).unwrap_err().contains(reason), "{line}");
        }
    }
}
