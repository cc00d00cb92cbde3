//! A black hole in the network of a process: as root, in the process's own network namespace.
//!
//! # Invariants
//!
//! - The namespace that the drill itself runs in is never touched.
//! - Loopback traffic inside the namespace is not dropped, so a node's processes can still reach each other.
//!
//! Tested by running the drill on a cluster in network namespaces.

use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use meridian_runtime::os;

/// The nftables table that holds the rules.
const TABLE: &str = "inet meridian_drill";

/// Refuses a process that shares the drill's own network, or whose packets the drill cannot filter.
pub async fn check(pid: u32) -> anyhow::Result<()> {
    let own = os::network_namespace(None)
        .context("blackhole-net needs network namespaces; --fault blackhole works without")?;
    let theirs = os::network_namespace(Some(pid)).with_context(|| {
        format!("cannot read the network namespace of process {pid}; run the drill as root")
    })?;
    anyhow::ensure!(
        theirs != own,
        "process {pid} shares the network of this drill: blackhole-net needs a cluster in \
         network namespaces; --fault blackhole works without"
    );
    if run_in_namespace(pid, &["nft", "list", "tables"]).await.is_ok() {
        return Ok(());
    }
    run_in_namespace(pid, &["iptables", "-w", "-S"])
        .await
        .context("blackhole-net needs nft or iptables")
}

/// Drops every packet from and to the process's namespace. With nftables the kernel ends that after `timeout`.
pub async fn drop_packets(pid: u32, timeout: Duration) -> anyhow::Result<()> {
    let seconds = timeout.as_secs() + 1;
    let chain = |hook, interface_match| {
        format!(
            "chain {hook} {{ type filter hook {hook} priority -10; {interface_match} != lo meta nfproto @dropped drop; }}"
        )
    };
    let set = format!(
        "set dropped {{ type nf_proto; flags timeout; elements = {{ ipv4 timeout {seconds}s, ipv6 timeout {seconds}s }}; }}"
    );
    let rules = format!(
        "table {TABLE} {{ {set}; {}; {}; }}",
        chain("input", "iif"),
        chain("output", "oif")
    );
    match run_in_namespace(pid, &["nft", &rules]).await {
        Ok(()) => Ok(()),
        Err(error) => iptables(pid, "-I").await.context(error),
    }
}

/// Undoes [`drop_packets`], if it was done.
pub async fn pass_packets(pid: u32) -> anyhow::Result<()> {
    let deleted =
        run_in_namespace(pid, &["nft", &format!("add table {TABLE}; delete table {TABLE}")]).await;
    if iptables(pid, "-C").await.is_ok() {
        return iptables(pid, "-D").await;
    }
    // Without nft there can be no table.
    if run_in_namespace(pid, &["nft", "--version"]).await.is_ok() { deleted } else { Ok(()) }
}

async fn iptables(pid: u32, verb: &str) -> anyhow::Result<()> {
    for (chain, interface_match) in [("INPUT", "-i"), ("OUTPUT", "-o")] {
        run_in_namespace(
            pid,
            &["iptables", "-w", verb, chain, "!", interface_match, "lo", "-j", "DROP"],
        )
        .await?;
    }
    Ok(())
}

async fn run_in_namespace(pid: u32, command: &[&str]) -> anyhow::Result<()> {
    let output = tokio::process::Command::new("nsenter")
        .args(["-t", &pid.to_string(), "-n"])
        .args(command)
        .stdin(Stdio::null())
        .output()
        .await
        .context("cannot run nsenter")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "`{}`: {}", command.join(" "), stderr.trim());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_drills_own_network_is_never_touched() {
        let error = check(std::process::id()).await.unwrap_err().to_string();
        assert!(error.ends_with("--fault blackhole works without"), "{error}");
    }
}
