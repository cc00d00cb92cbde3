//! The scenarios that are built into the binary, which `drill run` and the console select by name.
//!
//! Tested below.

use std::path::Path;

use anyhow::ensure;

use super::{Scenario, file, presets};
use crate::cli::args::RegionFault;

macro_rules! shipped {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../deploy/drills/", $name, ".toml")))),*]
    };
}

/// The name and the text of each file in `deploy/drills`.
pub const SHIPPED: [(&str, &str); 21] = shipped!(
    "clock-skew",
    "control-groups-lost",
    "disk-full",
    "evacuation",
    "hung-node",
    "link-cut",
    "link-limited",
    "node-crash",
    "one-way-partition",
    "region-blackhole",
    "region-crash",
    "region-full-disks",
    "region-hung-disks",
    "region-isolated",
    "region-return",
    "region-slow-disks",
    "replication-paused",
    "slow-node",
    "slow-region",
    "table-move",
    "zone-blackhole"
);

/// The default drill, followed by the shipped files.
pub fn all() -> anyhow::Result<Vec<Scenario>> {
    let mut scenarios = vec![presets::region_loss(RegionFault::Kill)];
    for (name, text) in SHIPPED {
        scenarios.push(file::parse(text, name)?);
    }
    Ok(scenarios)
}

/// The scenario that the argument of `drill run` selects. A file takes precedence over a name.
pub fn select(argument: &Path) -> anyhow::Result<Scenario> {
    if argument.is_file() {
        return file::read(argument);
    }
    if let Some(named) = all()?.into_iter().find(|it| argument == Path::new(&it.name)) {
        return Ok(named);
    }
    ensure!(
        argument.exists(),
        "{} is neither a scenario file nor a built-in scenario; `meridian drill list` shows those",
        argument.display()
    );
    file::read(argument)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listed_name_selects_its_scenario() {
        for name in SHIPPED.map(|entry| entry.0).into_iter().chain(["region-loss"]) {
            assert_eq!(select(Path::new(name)).unwrap().name, name);
        }
        let error = select(Path::new("region-crush")).unwrap_err().to_string();
        assert!(error.contains("region-crush") && error.contains("drill list"), "{error}");
    }
}
