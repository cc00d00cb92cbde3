//! What an operator asks for.

use crate::types::TableObjective;
use anyhow::ensure;
use std::str::FromStr;
use std::time::Duration;

/// The longest period of point-in-time recovery, and the default.
pub const RECOVERY_DAYS_MAX: u32 = 35;

/// The regions in which the tables are to have a replica.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum RegionChoice {
    /// Only those that have one already.
    #[default]
    Current,
    /// Every region that is not a witness.
    All,
    Named(Vec<String>),
}

impl FromStr for RegionChoice {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names = Vec::from_iter(text.split(',').map(|name| name.trim().to_owned()));
        if names.iter().any(String::is_empty) {
            return Err("write `all`, or the names of regions with commas between them".to_owned());
        }
        Ok(if names == ["all"] { RegionChoice::All } else { RegionChoice::Named(names) })
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    /// Names, or patterns in which `*` stands for any characters.
    pub tables: Vec<String>,
    pub regions: RegionChoice,
    pub rto: Option<Duration>,
    /// Zero makes the tables strong.
    pub rpo: Option<Duration>,
    /// The default is the longest period that a copy of the table has, or else [`RECOVERY_DAYS_MAX`].
    pub recovery_days: Option<u32>,
}

impl Request {
    /// Refuses what no cluster could do.
    pub fn check(&self) -> anyhow::Result<()> {
        ensure!(!self.tables.is_empty(), "name at least one table");
        let limits = self.limits();
        ensure!(
            limits.rto_ms_max != Some(0),
            "no failover can meet an RTO of 0; give an RTO such as 10s"
        );
        ensure!(
            self.recovery_days.is_none_or(|days| (1..=RECOVERY_DAYS_MAX).contains(&days)),
            "point-in-time recovery keeps from 1 to {RECOVERY_DAYS_MAX} days"
        );
        Ok(())
    }

    pub(super) fn limits(&self) -> TableObjective {
        let ms = |limit: Duration| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        TableObjective { rto_ms_max: self.rto.map(ms), rpo_ms_max: self.rpo.map(ms) }
    }
}
