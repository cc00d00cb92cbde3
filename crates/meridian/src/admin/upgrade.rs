//! `admin upgrade`.
//!
//! # Invariants
//!
//! - The hold on old backups is released only with `--yes`, or after a confirmation on a terminal.
//! - A region that has not listed its backups is named, and never shown as having none.
//!
//! Tested below.

use super::ask::Cluster;
use crate::output;
use anyhow::Context;
use clap::Subcommand;
use meridian_admin::calls;
use meridian_admin::types::RegionsQuery;
use meridian_drill::errln;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

/// The longest wait for a node's list of held backups, for which it reads the archive.
const LISTING_TIMEOUT: Duration = Duration::from_mins(1);

/// Upgrades of the cluster.
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Enable the features of the version that every node runs. Afterwards no node can be rolled back.
    ///
    /// If an upgrade has put a hold on old backups, the command lists what would expire, and asks before it releases
    /// the hold.
    Finalize {
        /// Release the hold on old backups without asking. Otherwise, without a terminal, the hold remains.
        #[arg(long, short = 'y')]
        yes: bool,
    },
}

/// What would expire in each region, or why that is unknown.
type Listings = BTreeMap<String, Result<Vec<String>, String>>;

pub(super) async fn finalize(cluster: &Cluster, is_confirmed: bool) -> anyhow::Result<Value> {
    let mut result = cluster.send_change(&calls::finalize_upgrade().verbatim(), None).await?;
    let statuses = match cluster.read_all_regions(&calls::status()).await {
        Ok(statuses) => statuses,
        Err(error) => {
            errln!(
                "warning: cannot check whether the cluster has a hold on old backups: {error:#}"
            );
            return Ok(result);
        }
    };
    if statuses.iter().any(|status| status.keeps_old_backups) {
        let released = release_hold(cluster, is_confirmed).await;
        let is_released = released.context(
            "the upgrade is finalized, but old backups may still be held; repeat the command to release them",
        )?;
        result["released_old_backups"] = json!(is_released);
    }
    Ok(result)
}

/// Returns false if the hold remains because nobody can be asked.
async fn release_hold(cluster: &Cluster, is_confirmed: bool) -> anyhow::Result<bool> {
    let listings = list_held_backups(cluster).await?;
    errln!("{}", describe(&listings));
    if !is_confirmed {
        if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
            errln!("note: the hold remains; to release it, repeat the command with --yes");
            return Ok(false);
        }
        output::confirm("Release the hold in every region? What expires is deleted permanently.")
            .await?;
    }
    cluster.send_change(&calls::release_old_backups(), None).await?;
    Ok(true)
}

/// Has an entry for every region of the cluster, including those that the command line omits.
async fn list_held_backups(cluster: &Cluster) -> anyhow::Result<Listings> {
    let mut listings = Listings::new();
    for region in cluster.regions(&RegionsQuery::default()).await?.regions {
        listings.insert(region.name, Err("no node of this region was reached".to_owned()));
    }
    let timeout = cluster.timeout().min(LISTING_TIMEOUT);
    for (region, response) in
        cluster.query_each_region_within(&calls::held_backups(), timeout).await
    {
        match (region, response) {
            (_, Ok(held)) => {
                listings.insert(held.region, Ok(held.expiring));
            }
            (Some(region), Err(error)) => {
                listings.insert(region, Err(format!("{error:#}")));
            }
            (None, Err(error)) => errln!("warning: {error:#}"),
        }
    }
    Ok(listings)
}

fn describe(listings: &Listings) -> String {
    let mut lines = vec![
        "The cluster has a hold on old backups and histories. Without it, these expire:".to_owned(),
    ];
    for (region, listing) in listings {
        match listing {
            Ok(expiring) if expiring.is_empty() => lines.push(format!("  {region}: nothing")),
            Ok(expiring) => lines.extend(expiring.iter().map(|line| format!("  {region}: {line}"))),
            Err(reason) => {
                lines.push(format!("  {region}: unknown, and may include backups ({reason})"))
            }
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_that_does_not_respond_is_not_shown_as_empty() {
        let text = describe(&Listings::from([
            ("a".to_owned(), Ok(vec!["backup 1".to_owned()])),
            ("b".to_owned(), Ok(Vec::new())),
            ("c".to_owned(), Err("timeout".to_owned())),
        ]));
        assert_eq!(
            Vec::from_iter(text.lines().skip(1)),
            ["  a: backup 1", "  b: nothing", "  c: unknown, and may include backups (timeout)"]
        );
    }
}
