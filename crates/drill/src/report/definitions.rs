//! The definition of every figure that a report can contain.
//!
//! Tested by `report/tests`.

use super::figures::duration;
use super::{Kind, Report};

/// Figures that mean the same in every report, one a line: the name, then the definition.
const COMMON: &str = "\
rpo_writes: Missing writes: acknowledged by the affected region before its clients left it, and not visible in the region that took over. The stranded writes of application tables are included.
stranded: Missing writes that were found again when the region returned: merged or overwritten.
merged: Stranded writes that are visible at the end.
overwritten: Acknowledged writes that a concurrent write to the same key superseded. The cluster must list each of them, in the failback or in its conflict log.
lost: Acknowledged writes that are neither visible nor superseded at the end. Must be 0.
lost_updates: Acknowledged updates of counters whose effect is missing once the regions have converged, because a later request was evaluated on an older item. A transaction counts once for each item. Updates with an unknown outcome can hide losses, but never add any.
lost_updates_failover: Updates that were lost while a fault or a forced failover could move the traffic. They do not fail the drill.
lost_updates_evacuation: Updates that an evacuation or a table move lost. Must be 0.
lost_updates_failback: Updates that a failback or the abort of an evacuation lost. Must be 0.
lost_updates_return: Updates that were lost when a load balancer returned its clients directly to the nodes of a region. No handover protects that move, so they do not fail the drill.
updates_acknowledged: Updates of counters that were acknowledged: increments, conditional writes and items of transactions.
updates_not_served: Updates of counters that failed or timed out, other than by a condition or a transaction conflict. They are not part of failed and unknown.
updates_stranded: Writes of counters that the failback listed as stranded. Successive writes of one counter can count as one. They are not part of the RPO.
rpo_ms_drill_table: The RPO of the drill's own writes, as its clients measured it.
rpo_ms_user_tables: The RPO of the stranded writes of application tables. No client of the drill saw them, so their times come from their versions, and T0 from the wall clock of the drill's host.
workload_exit_status: The exit status of the command of --workload, or 128 plus the signal that ended it. It is not measured if the drill's own SIGTERM ended it.
failed: Requests that certainly had no effect, including those that were throttled or found their client's pool full. The clients do not retry.
unknown: Requests that timed out or lost their connection, and may or may not have had an effect.
gap_ms_max: The longest time without a successful response, for any one client or partition, from T0 until the healing begins. It can exceed the RTO, because it includes that client's pauses and its wait for a request that timed out.
regions_equal: All regions, replicas and global indexes hold the same data at the end.
outage_ms: The longest time without any successful response through the router.
lag_ms_p50: Median replication lag before the fault: from the acknowledgement of a marker write until every region returns it, including the round trip of that read. A busier workload would strand at most about this much.
lag_ms_p99: The 99th percentile of the same lag.
write_ms_p50: Median latency of a write through the router or load balancer before the fault.
read_ms_p50: The same for a strongly consistent read.
leaders_in_region_percent: Share of the strong table's partitions that the router's region led before the warm-up.
requests_across_regions: Served reads and writes of a few shared keys, sent to every node and the router. Their history, including requests with an unknown outcome, must be linearizable.
acknowledged_writes: Writes of the load that were acknowledged.
faults: Faults that were injected.
failover_ms: From T0 until the first response from another region.
clients_left_ms: From T0 until a load balancer had moved the last client to another region, whether or not a request failed.
failback_ms: From the start of the failback until the region was active again.
failback_not_served: Requests that failed or timed out from the start of the region's return.
departure_ms: From the first action of the fault or evacuation until its last had taken effect.
table_move_ms: The longest time for which a move-table step held writes and strong reads, as the cluster reports it.
return_ms: From the start of the return of the region or node until it was in service again.
partition_write_gap_ms: The longest time without an acknowledged write in the partition that the affected node led.
index_entries: Entries of global indexes that were compared with the items.
held_ms: From the return of the node until no item was held by an unfinished transaction.
transactions_done: Transactions that were committed.
transactions_cancelled: Transactions that were cancelled, for example by a conflict.
active_ms: From the restore command until the restored table was ACTIVE.
restored_mb: Size of the restored items, in millions of bytes.
restore_mb_per_s: That size divided by the RTO.
items_shown: Items in the restored table.
items_wrong: Restored items with content that was written after the chosen second, or never.
items_extra: Restored items that should not exist.
items_open_at_the_second: Items with a request in flight at the chosen second, for which more than one content is correct. With --cluster, this includes the requests within 250 ms of it, because clocks may differ by that much.
bad_writes: Overwrites and deletes of the faulty program.
first_bad_write_ms_after_the_second: From the chosen second to the first of those writes.
clocks_apart_us_max: Uncertainty of the chosen second on the drill's monotonic clock, in microseconds.
latest_restorable_untold: DescribeContinuousBackups requests that returned no latest restorable time.
latest_restorable_behind_ms: The time minus LatestRestorableDateTime, sampled under load before the damage.
behind_p99_ms_under_damage_and_restore: The 99th percentile of the same during the damage and the restore.
metric_archive_lag_p50_s_below: Upper bound of the bucket of meridian_archive_lag_seconds that contains the median, in seconds.
metric_archive_lag_p99_s_below: The same for the 99th percentile.
pair_p99_ms_alone: The 99th percentile of the latency of the load alone.
pair_p99_ms_beside: The same during a backup and a restore.
pair_p99_ratio: The second divided by the first.
pair_beside_s: Duration of that backup and restore, in seconds.
user_tables: Stranded writes in tables that do not belong to the drill, as the failback lists them. A conflict is one of them that a newer write superseded.
tables: The worst trial of each application table. Its RTO is the longer of two times: that in which it accepted no probe, and that in which the applications' own requests failed or waited, as the routers counted them. A probe is routed and committed like a write, but changes nothing. Its RPO is the span of its stranded writes, from their versions; without a failback that lists them it is a bound or unknown, and it is unbounded if its only copy was lost. An objective is undecided if the figures neither meet nor miss it.
round_trip: Measured by the nodes on their connections to other regions; the median of both directions.
throughput: Successful requests a second, by the time at which they completed. Requests are sent at a constant rate, and latency counts from the time at which each was due.";

/// Figures with another meaning in one kind of report.
const MONITOR: &str = "\
T0: The last successful response before the outage or failover, or the first bad request if that is earlier. After a move that leaves no other sign, it is the read that first missed a write. The monitor does not know when the fault began.
overwritten: Missing writes that were replaced by a write that had timed out and was applied later.
lost: Missing writes that no region returns although all respond. Must be 0. Missing writes that are neither stranded nor lost are not yet recovered.
gap_ms_max: The longest time without a successful response.
regions_equal: Not checked: the monitor follows only its own writes. Use meridian verify to compare the regions.";
const RESTORE: &str = "\
T0: The second to which the table is restored; the damage begins right after it, or 250 ms later with --cluster.
rto_ms: From the restore command to the first successful read of the restored table.
rpo_ms: Always 0: the table is restored to the chosen second, and any deviation counts as lost.
rpo_writes: The same as lost.
lost: Restored items that lack a write that was acknowledged before the chosen second. Must be 0.
regions_equal: Every restored item matches the clients' history.";
const GROWTH: &str = "\
T0: The start of the load.
lost: Items that lack an acknowledged write, in the region that lacks the most. Must be 0.
failed: Requests that had no effect although they were retried as an SDK does: ten attempts with exponential backoff.
unknown: Writes whose outcome was still unknown after those attempts.
gap_ms_max: The longest time without a successful response.
regions_equal: The items, index entries, stream records and restored tables all match the clients' history.
retries: Attempts after the first, over all requests.
write_p99_ms: The 99th percentile of the latency of all writes, including their retries.
write_max_ms: The slowest of those writes.
partitions_at_start: Partitions of the table in the region that takes the writes, before the load.
partitions_at_end: The same after the load.
index_partitions_at_end: Partitions of its global index after the load.
splits: Splits in the whole cluster during the load.
split_pause_p50_ms: Upper bound of the bucket of meridian_partition_split_pause_seconds that contains the median of those splits.
split_pause_p99_ms: The same for the 99th percentile.
nodes_at_end: Active nodes of the region that takes the writes. The figures named node_ give each one's bytes and its deviation.
bytes_deviation_percent: The largest distance between the size of a node's replicas, of all tables, and the mean of those nodes.
balanced_after_ms: From the end of the growth until that distance met its objective and no replica was moving.
items_checked: Items that were compared with the clients' history, in both regions together.
index_entries: The same for the entries of the global index.
stream_shards: Shards of the stream, open and closed. Each was read after its parent.
stream_records: Stream records that were compared with the clients' history.
restore_points: Past seconds to which the table was restored, and then compared with the clients' history.";
const TRANSACTIONS: &str = "\
rto_ms: The longest time without a completed transaction while the node was away.
rpo_ms: 0 unless application tables had stranded writes: within a region, a missing acknowledged write counts as a violation.
lost: Violations: a wrong total, no serial order, a missing acknowledged write, or an item that stays held. Must be 0.
failed: Transactions that were cancelled or certainly had no effect.";
const REGION_REBUILD: &str = "\
T0: The kill of the region's nodes, whose data is then deleted.
rpo_writes: Writes that the lost region had acknowledged and not yet replicated. They are gone with its disks.
stranded: Always 0: nothing returns from the lost disks.
lost: Other acknowledged writes that are missing or differ in the rebuilt region. Must be 0.
rebuild_ms: From T0 until meridian admin region rebuild had ended, and the region had all its data. The new nodes start at once; providing machines would add to it.
rebuild_command_ms: The duration of that command alone.
return_ms: From T0 until the router sent clients to the rebuilt region.
rebuilt_mb: Size of the items in the rebuilt region, in millions of bytes.";
const VAULT_RECOVERY: &str = "\
T0: The start of the new, empty playground. Noticing the loss and providing machines come before it.
rto_ms: From T0 until the recovery has ended and every region has returned an item.
rpo_ms: Always 0: nothing is written after the backup. In a real loss it is the age of the newest copy.
rpo_writes: The same as lost.
lost: Items that are missing or differ, in the region that has the most of them. Must be 0.
regions_equal: Every region has exactly the items of the lost cluster.
cluster_start_ms: From T0 until the empty playground was ready.
recover_ms: The duration of meridian admin archive recover.
restore_mb_per_s: The size of the items divided by recover_ms.";

impl Report {
    /// The definitions of the figures in this report, by their names in JSON.
    pub(super) fn definitions(&self) -> Vec<(String, String)> {
        let own = match self.kind() {
            Kind::Fault => "",
            Kind::Growth => GROWTH,
            Kind::Monitor => MONITOR,
            Kind::RegionRebuild => REGION_REBUILD,
            Kind::Restore => RESTORE,
            Kind::Transactions => TRANSACTIONS,
            Kind::VaultRecovery => VAULT_RECOVERY,
        };
        let general = self.general_definitions();
        let lines = || [own, &general, COMMON].into_iter().flat_map(str::lines);
        let mut names = vec!["T0".to_owned()];
        names.extend(self.all_measures().into_iter().map(|(name, _)| name));
        names.extend(["regions_equal", "round_trip", "throughput"].map(str::to_owned));
        names.extend((!self.user_tables().is_empty()).then(|| "user_tables".to_owned()));
        names.extend(
            self.trials.iter().any(|trial| !trial.tables.is_empty()).then(|| "tables".to_owned()),
        );
        let define = |name: String| {
            let text = lines().find_map(|line| line.strip_prefix(&name)?.strip_prefix(": "))?;
            Some((name.clone(), text.to_owned()))
        };
        names.into_iter().filter_map(define).collect()
    }

    /// The definitions that depend on the settings.
    fn general_definitions(&self) -> String {
        let window = self.window.as_secs_f64();
        let limit = self.latency_limit.as_millis();
        let resolution = self.resolution_ms().map_or(String::new(), |ms| {
            format!(" At {} writes a second, less than {} cannot be seen.", self.rate, duration(ms))
        });
        format!(
            "T0: The moment at which the first action of the fault took effect. All times are taken \
             by the clients, on one monotonic clock.\n\
             rto_ms: Recovery time: from T0 until the first request completes of the first {window} s \
             in which at least 99 % of the requests succeed within {limit} ms. A relapse restarts \
             that window. It is never shorter than the longest time in which no client got a response. For a \
             failback, it starts at the first failed or slow request, if any.\n\
             rpo_ms: Recovery point: from the acknowledgement of the oldest missing write to that \
             of the newest, or to T0 if that is later. If application tables had stranded writes, \
             it is the larger of their figure and that of the drill's table.{resolution}"
        )
    }
}
