//! Which tables, features, faults and actions a plan can have, and how likely they are.

use super::Plan;
use super::placement::STRONG_REGIONS;
use super::shape::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::workload::tables::ACCOUNTS;
use meridian_control::feature_level::FeatureLevel;

/// The probability, per mille, of an event that needs a rare table or cluster shape and would otherwise seldom occur.
const LIKELY: u64 = 600;

impl Plan {
    /// The chance in a thousand with which an event is enabled. It is zero if the plan lacks what the event needs.
    pub(super) fn chance(&self, event: Event, usual: u64) -> u64 {
        use Event::*;
        let has = |event| self.enables(event);
        let regions = self.regions().len();
        let is_global = regions > 1;
        let can_place = self.nodes.len() == STRONG_REGIONS;
        let changes_mode = self.strong.is_some_and(|it| it.changes_mode);
        let has_backups = || has(AccountsTable) && !self.may_leave_home(ACCOUNTS);
        let (is_possible, chance) = match event {
            // Tables.
            ColdTable | MovedTable => (is_global, usual),
            RoamingTable | RoutedTable | ReturningTable => (is_global, usual),
            StrongTable => (self.nodes.len() == STRONG_REGIONS, usual),
            // Features.
            Counters => (has(ItemsTable) && is_global, LIKELY),
            TimeToLive => (has(ItemsTable), usual),
            Triggers | VectorIndex => (has(ItemsTable), usual),
            ShardRollover => (has(ItemsTable) || has(StrongTable), usual),
            BackupPlan => (has(RegistersTable), usual),
            ThroughputLimit => (has(OrdersTable), usual),
            LargeItems => (has(OrdersTable) && !has(ThroughputLimit), usual),
            Kinesis => (has(AccountsTable), usual),
            // A partition maintains its archive when it falls asleep, and otherwise too rarely.
            // The busy table would make these additional seconds expensive.
            DaysPass => (self.idle_before_sleep.is_some() && !has(ItemsTable), usual / 3),
            AllClocksStep => (!has(DaysPass), usual / 2),
            Rewinds => (has(ReturningTable), LIKELY),
            Settings => (true, LIKELY),
            // Placements.
            StrongAccounts => (can_place && has(AccountsTable), LIKELY),
            StrongSessions => (can_place && has(TimeToLive), LIKELY),
            StrongOrders => (can_place && has(OrdersTable), usual / 2),
            SeparateConversions => (changes_mode && self.placed_tables().len() > 1, usual),
            // The clients of `orders` use only the home region.
            KeeperDrawn => (changes_mode && can_place && !has(StrongOrders), usual),
            // Faults.
            ObjectsDamaged => (has_backups(), usual),
            RegionsSeparated => (self.nodes.len() > 1, usual),
            LeaderIsolated => (has(RegistersTable) || has(StrongTable), LIKELY),
            SlowProgress => (self.batch_size_max.is_some(), LIKELY),
            // Actions on regions.
            Evacuation | RegionOutage => (is_global, usual.midpoint(LIKELY)),
            RegionDestroyed | EvacuationAborted => (is_global, usual),
            RegionDestroyedAtStep => (can_place && self.strong.is_some(), usual.midpoint(LIKELY)),
            RegionReturns => (has(ReturningTable), 1000),
            ColdStart => (has(ReturningTable), usual),
            MajorityOfLogsLost => (is_global, LIKELY),
            RegionRolledBack => (self.strong.is_some_and(|it| !it.changes_mode), LIKELY),
            FailedWithoutMajority => (has(TwoRegions), LIKELY),
            LastRegionFailed => (regions == 2, usual),
            BothRegionsFailed => (has(TwoRegions), usual),
            IsolationBeyondRpoLimit | ReachableRegionFailed => (self.rpo_limit.is_some(), usual),
            TableKept => (is_global, usual / 2),
            GuestRegion => (self.nodes.len() < REGIONS.len(), usual / 2),
            UpgradeFinalized => (self.feature_level < FeatureLevel::LATEST, LIKELY),
            // Actions on tables.
            PartitionSplit => (true, usual.midpoint(LIKELY)),
            TableDeleted | IndexAdded => (has(ScratchTable), LIKELY),
            ReplicaAdded | ReplicaRemoved => (has(ScratchTable) && is_global, LIKELY),
            DeletionRaced => (has(ScratchTable) && is_global, usual),
            ReplicaReadded => (has(ScratchTable) && regions > 2, usual),
            Restore => (has(ItemsTable) || has(StrongTable), usual),
            ModeChanged => (changes_mode, 1000),
            ExpiryDisabled => (has(StrongSessions), usual),
            TableMoved => (has(MovedTable), 1000),
            ReplicaCycled => (has(RoamingTable), 1000),
            OnDemandBackup => (has_backups(), LIKELY),
            PointInTimeRestore | Export => (has_backups(), usual.midpoint(LIKELY)),
            TablesSwapped => (has(SwappedTables), 1000),
            // A restore test would report the damage as well.
            ReplicaDamaged => (!has(BackupPlan), usual / 2),
            SettingChanged => (has(Settings), LIKELY),
            ReadsShared => (has(RoutedTable), 1000),
            Import | BulkPut => (true, usual / 2),
            _ => (true, usual),
        };
        if is_possible { chance } else { 0 }
    }
}
