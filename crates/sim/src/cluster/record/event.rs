//! Everything that the coverage report counts: faults, operator actions and notable states.
//!
//! The coverage check fails for an event that never occurs, so an event must be listed here only if
//! the simulation can reach it.

/// The sections of the coverage report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A characteristic of the whole cluster. It is counted once per seed, as are the next two.
    Shape,
    /// A table with its clients: an entry of `workload::WORKLOADS`.
    Table,
    /// Something that a seed does with its tables throughout.
    Feature,
    /// Which of a seed's tables are strong besides `strong` itself, and how the operator converts them.
    Placement,
    /// A fault that ends by itself and destroys no data.
    Fault,
    /// A fault of a single task or control replica.
    Targeted,
    /// A fault that destroys the data of a node or a region.
    Loss,
    Action,
    /// A state that results from other events. No plan lists it.
    State,
    /// The step of a conversion, a split or a reversal at which a region was destroyed. No plan lists it.
    LostAt,
}

macro_rules! events {
    ($($kind:ident { $($event:ident)* })*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Event { $($($event,)*)* }

        impl Event {
            pub const ALL: &[Event] = &[$($(Event::$event,)*)*];

            pub fn named(name: &str) -> Option<Event> {
                match name { $($(stringify!($event) => Some(Event::$event),)*)* _ => None }
            }

            pub fn name(self) -> &'static str {
                match self { $($(Event::$event => stringify!($event),)*)* }
            }

            pub fn kind(self) -> Kind {
                match self { $($(Event::$event)|* => Kind::$kind,)* }
            }
        }
    };
}

events! {
    Shape {
        NineNodes
        OneRegion
        TwoRegions
        FourRegions
        WitnessRegion
        FiveNodeRegion
        SharedZones
        FeatureLevel5
    }
    Table {
        ItemsTable
        ColdTable
        RegistersTable
        AccountsTable
        ScratchTable
        StrongTable
        MovedTable
        RoamingTable
        OrdersTable
        SwappedTables
        RoutedTable
        ReturningTable
    }
    Feature {
        Counters
        TimeToLive
        BackupPlan
        Triggers
        ShardRollover
        VectorIndex
        ThroughputLimit
        LargeItems
        Kinesis
        DaysPass
        AllClocksStep
        Settings
        Observer
        Rewinds
    }
    Placement {
        StrongAccounts
        StrongSessions
        StrongOrders
        SeparateConversions
        KeeperDrawn
    }
    Fault {
        Kill
        PowerLoss
        RegionPowerLoss
        CrashAtDiskOperation
        CrashDuringStart
        GracefulRestart
        Pause
        NodeIsolated
        LeaderIsolated
        OneWayPartition
        PartialPartition
        RegionsSeparated
        Delay
        ConnectionsReset
        SyncFailure
        DiskShort
        DiskFull
        SlowDisk
        RegionSlowDisks
        ClockStep
        WrongClock
        StoreFailing
        StoreSlow
        LogPurge
        LeadershipTransfer
        RouterCutOff
        RouterPaused
        RouterRestarted
        RouterStateLost
    }
    Targeted {
        ProposalHeld
        StepHeld
        ControlReplicaStalled
        HandlerDropped
        HeldAtPoint
        KilledAtPoint
        IsolatedAtPoint
        SlowProgress
    }
    Loss {
        LogLost
        EngineDamaged
        DiskRolledBack
        DiskEmptied
        RegionDestroyed
        RegionDestroyedAtStep
        MajorityOfLogsLost
        RegionRolledBack
        ObjectsDamaged
        ReplicaDamaged
    }
    Action {
        Evacuation
        EvacuationAborted
        RegionOutage
        RegionReturns
        ColdStart
        NodeReplaced
        NodeDrained
        AllNodesReplaced
        TableDeleted
        ReplicaAdded
        ReplicaRemoved
        IndexAdded
        Restore
        PartitionSplit
        IsolationBeyondRpoLimit
        ReachableRegionFailed
        ModeChanged
        ExpiryDisabled
        FailedWithoutMajority
        BothRegionsFailed
        UpgradeFinalized
        ReplicaReadded
        DeletionRaced
        TableMoved
        ReplicaCycled
        ReadsShared
        TableKept
        Import
        BulkPut
        OnDemandBackup
        PointInTimeRestore
        Export
        GuestRegion
        TablesSwapped
        TableSplit
        Comparison
        OperationCancelled
        SettingChanged
        LastRegionFailed
    }
    State {
        RegionFailed
        Failback
        RegionRebuilt
        TableCreated
        IndexRemoved
        MadeStrong
        MadeRegional
        ConvertedTogether
        KeptAway
        ConversionCancelled
        StrongSplitFinished
        StrongReplicaBalanced
        StrongItemExpired
        MixedTransactionRefused
        WriteAcknowledged
        OutcomeUnknown
        ConditionFailed
        TransactionCommitted
        TransactionRecovered
        StreamRecordRead
        Election
        RouterMoved
        RouterFailedOver
        HandoverRequested
        HandoverOverridden
        RequestFenced
        CounterChecked
        RouterFollowed
        ReturnChecked
        RegionMayBeStale
        AutomaticFailback
        RewindStarted
        RewindChecked
        RebuildNoticed
        DelayedWriteRefused
        ServedByOtherRegion
        ReadShareChecked
        RegionEvacuated
        RegionLostAutomatically
        StrandedWriteListed
        SnapshotSent
        ReplicaRebuilt
        EngineQuarantined
        LogQuarantined
        NewIncarnation
        WrongClockDetected
        AllClocksSetBack
        CommitTimesAhead
        AmbiguousTimeRefused
        LeadershipEvicted
        RegionDegraded
        SleepingTimestampClosed
        Backfill
        ColdItemUpdated
        TakeoverUnproven
        BackfillSourceFailed
        JobLeaderPaused
        CleanupFinished
        SplitFinished
        SplitBySize
        SplitByLoad
        SplitAborted
        ParentRemoved
        ChildShardRead
        RecordDelivered
        RecordRedelivered
        FailureRecordSent
        RpoRefusal
        ResentBeyondRpoLimit
        StrongRequestServedAway
        NoQuorumRefusal
        HeldOverHalfAMinute
        GlobalGroupReplaced
        RivalGroupReported
        RegionalItemExpired
        GlobalItemExpired
        StatementThrottled
        BackupCopied
        BackupDeleted
        BackupExpired
        HistoryExpired
        SharedBackupRestored
        RestoreJobCompleted
        DamageReported
        RegionAdded
        RegionRemoved
        TableSplitCompleted
        DifferenceFound
        ReplicaReplaced
        WitnessDeclared
        StandbyReactivated
    }
    LostAt {
        ConversionRecorded
        HomeSplitting
        PartitionsPublished
        LearnersAdded
        VotersPromoted
        SplitBegun
        SplitConfirmed
        SplitSealed
        SplitFinishing
        ReversalRecorded
        GroupsShrinking
        ReversalEnded
    }
}

impl Event {
    pub fn of_kind(kind: Kind) -> impl Iterator<Item = Event> {
        Event::ALL.iter().copied().filter(move |event| event.kind() == kind)
    }

    pub fn is_fault(self) -> bool {
        matches!(self.kind(), Kind::Fault | Kind::Targeted | Kind::Loss)
    }

    /// Whether the event's step has no start time, but is in effect throughout the run.
    pub fn is_untimed(self) -> bool {
        use Event::*;
        matches!(
            self,
            HandlerDropped
                | SlowProgress
                | MajorityOfLogsLost
                | RegionRolledBack
                | RegionDestroyedAtStep
                | ObjectsDamaged
                | EvacuationAborted
                | NodeDrained
                | UpgradeFinalized
        )
    }

    /// How often an episode can have an action. Those that take little time occur more often.
    pub fn repeats_max(self) -> u64 {
        match self {
            Event::PartitionSplit
            | Event::TableMoved
            | Event::ReplicaCycled
            | Event::ReadsShared => 4,
            Event::Evacuation | Event::ModeChanged | Event::ReplicaAdded | Event::IndexAdded => 2,
            Event::SettingChanged | Event::TablesSwapped | Event::OperationCancelled => 3,
            _ => 1,
        }
    }
}

/// The states that are recognized by a field of a node's log line.
pub const LOGGED: &[(&str, Event)] = &[
    ("event=\"backfill_source_failed\"", Event::BackfillSourceFailed),
    ("event=\"replicas_differ\"", Event::DifferenceFound),
    ("event=\"rival_global_group\"", Event::RivalGroupReported),
    ("event=\"handover_overridden\"", Event::HandoverOverridden),
    ("cause=\"size\"", Event::SplitBySize),
    ("cause=\"load\"", Event::SplitByLoad),
    ("event=\"transaction_recovered\"", Event::TransactionRecovered),
    ("event=\"region_marked_lost\"", Event::RegionLostAutomatically),
    (" standby=", Event::StandbyReactivated),
    ("event=\"region_may_be_stale\"", Event::RegionMayBeStale),
    ("event=\"automatic_failback\"", Event::AutomaticFailback),
    ("event=\"replica_rebuilt\"", Event::ReplicaRebuilt),
    ("event=\"new_incarnation\"", Event::NewIncarnation),
    ("event=\"commit_times_ahead\"", Event::CommitTimesAhead),
    ("event=\"wrong_clock\"", Event::WrongClockDetected),
    ("event=\"leadership_evicted\"", Event::LeadershipEvicted),
    ("event=\"region_degraded\"", Event::RegionDegraded),
    ("event=\"backfill_finished\"", Event::Backfill),
    ("event=\"takeover_unproven\"", Event::TakeoverUnproven),
];
