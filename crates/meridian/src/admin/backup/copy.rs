//! `admin backup copy`: requests a copy in a vault, and waits for it.
//!
//! # Invariants
//!
//! - The request is repeated only for a copy that is confirmed as complete, because it would undo a cancellation.
//! - A listing may come from a node that lags, so it never proves that a copy has ended.
//!
//! Tested below and by `tests/operations/backup/test_vaults.py`.

use crate::admin::ask::{Cluster, is_denied, is_not_found};
use crate::admin::region_watch::RegionWatch;
use anyhow::bail;
use meridian_admin::calls;
use meridian_admin::types::{Backup, CopyBackupRequest};
use serde_json::{Value, json};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(cluster: &Cluster, number: u64, vault: &str) -> anyhow::Result<Value> {
    let request = CopyBackupRequest { backup: number, vault: vault.to_owned(), check_only: false };
    let check = calls::copy_backup(&CopyBackupRequest { check_only: true, ..request.clone() });
    loop {
        // Only the response to this request proves completion, because the node then verifies the copy in the vault.
        let backup = cluster.send_change(&calls::copy_backup(&request), None).await?;
        if includes_vault(&backup.vaults, vault) {
            let table = backup.table;
            let at = backup.at;
            return Ok(json!({"backup": number, "table": table, "at": at, "vault": vault}));
        }
        let mut watch = RegionWatch::start();
        loop {
            watch.check(cluster).await?;
            tokio::time::sleep(POLL_INTERVAL).await;
            // The copy continues while no node responds.
            let Ok(listing) = cluster.read_any(&calls::backups()).await else { continue };
            let listed = listing.backups.into_iter().find(|one| one.number == number);
            if may_repeat(&request, listed, cluster.read_slow(&check)).await? {
                break;
            }
        }
    }
}

fn includes_vault(vaults: &[String], vault: &str) -> bool {
    vaults.iter().any(|name| name == vault)
}

/// Whether the copy is complete, so that the request may be repeated. Returns false while the copy is pending or its
/// state is unknown, and fails if the copy was cancelled or its last attempt failed.
async fn may_repeat(
    CopyBackupRequest { backup: number, vault, .. }: &CopyBackupRequest,
    listed: Option<Backup>,
    confirmed: impl Future<Output = anyhow::Result<Backup>>,
) -> anyhow::Result<bool> {
    let backup = match listed.filter(|it| includes_vault(&it.copying_to, vault)) {
        Some(pending) => pending,
        None => match confirmed.await {
            Ok(backup) => backup,
            Err(error) if is_not_found(&error) => {
                bail!("backup {number} was deleted before it was copied")
            }
            Err(error) if is_denied(&error) => return Err(error),
            Err(_) => return Ok(false),
        },
    };
    if includes_vault(&backup.vaults, vault) {
        return Ok(true);
    }
    if !includes_vault(&backup.copying_to, vault) {
        bail!(
            "the copy of backup {number} was cancelled or given up; see `meridian admin operations`"
        );
    }
    if includes_vault(&backup.failing_vaults, vault)
        && let Some(error) = backup.copy_error
    {
        bail!(
            "backup {number} is not copied yet: {error}. The cluster keeps trying; see `meridian admin operations`"
        );
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;

    fn pending() -> Backup {
        Backup { copying_to: vec!["far".to_owned()], ..Backup::default() }
    }

    fn complete() -> Backup {
        Backup { vaults: vec!["far".to_owned()], ..Backup::default() }
    }

    async fn poll(
        listed: Option<Backup>,
        confirmed: anyhow::Result<Backup>,
    ) -> Result<bool, String> {
        let request = CopyBackupRequest { backup: 1, vault: "far".to_owned(), check_only: false };
        may_repeat(&request, listed, ready(confirmed)).await.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn a_copy_that_is_cancelled_before_the_first_poll_is_not_requested_again() {
        for listed in [Backup::default(), complete()] {
            let error = poll(Some(listed), Ok(Backup::default())).await.unwrap_err();
            assert!(error.contains("cancelled or given up"), "{error}");
        }
    }

    #[tokio::test]
    async fn a_lagging_node_does_not_end_the_wait() {
        for listed in [None, Some(Backup::default())] {
            assert_eq!(poll(listed.clone(), Ok(pending())).await, Ok(false));
            assert_eq!(poll(listed.clone(), Err(anyhow::anyhow!("no majority"))).await, Ok(false));
            assert_eq!(poll(listed, Ok(complete())).await, Ok(true));
        }
    }
}
