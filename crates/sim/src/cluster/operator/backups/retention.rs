//! The property `retention`: as days pass, history and backups expire and leave no objects, while everything that is
//! still offered can be restored.
//!
//! Days pass as steps of all clocks. Other properties are stated in true time, so this is the last stage of a run.

use super::BackupOperator;
use super::restores::Source;
use crate::cluster::hosts::host::VAULT;
use crate::cluster::operator::requests::{create_table, send_until_effective};
use crate::cluster::operator::session::Session;
use crate::cluster::plan::{CLOCK_OFFSET_MS_MAX, REGIONS};
use crate::cluster::record::event::Event;
use crate::cluster::workload::tables;
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_admin::types::{ApplyPlanRequest, BackupPlan, Retention};
use meridian_base::Clock;
use meridian_control::region::{BackupKind, BackupRecord};
use meridian_runtime as rt;
use meridian_wire::Operation;
use object_store::path::Path;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// A table that keeps one day of history. A backup plan keeps its latest daily backup.
const AGING: &str = "aging";
/// A table that is deleted on the first day.
const DELETED: &str = "deleted";
const KEYS: u64 = 12;
const HOUR_MS: u64 = 3_600_000;
/// How many hours the clocks are ahead when the checks of these two tables end.
pub(super) const LAST_HOUR: u64 = 38 * 24;

pub async fn run(world: &Arc<World>) {
    if !world.plan.enables(Event::DaysPass) {
        return;
    }
    let (mut aging, mut deleted) =
        tokio::join!(biased; Box::pin(begin(world, AGING)), Box::pin(begin(world, DELETED)));
    let body = json!({"TableName": DELETED});
    let is_gone = || world.table(world.plan.home, DELETED).is_none();
    send_until_effective(
        &deleted.operator,
        &mut deleted.client,
        Operation::DeleteTable,
        body,
        is_gone,
    )
    .await;
    let (system, system_arn) =
        deleted.await_backup(|it| it.kind == BackupKind::System && it.table_name == DELETED).await;
    aging.split().await;
    let first_day = aging.await_objects("/log/", &[]).await;

    // Without manifests, a base backup is due after a day. History is kept for an hour longer than it is offered.
    let bases = aging.await_objects("/end", &[]).await;
    aging.set_clocks(25).await;
    aging.write().await;
    aging.await_objects("/end", &bases).await;
    aging.await_sleep().await;
    aging.write().await;
    let (kept, kept_arn) = aging.create_backup().await;
    aging.apply_plan().await;
    aging.await_sleep().await;

    aging.set_clocks(51).await;
    aging.write().await;
    aging.await_expiry(&first_day).await;
    aging.check_window().await;
    let (planned, _) = aging.await_backup(|it| is_planned(it) && it.is_in(VAULT)).await;
    deleted.expect_restorable(system.clone(), system_arn).await;

    aging.set_clocks(35 * 24 + 1).await;
    aging.write().await;
    // The first backup after missed runs causes no earlier backup to expire.
    aging.await_backup(|it| is_planned(it) && it.id > planned.id && it.is_in(VAULT)).await;
    aging.set_clocks(36 * 24 + 1).await;
    aging.await_removal(&planned).await;
    let remaining_objects = aging.objects(&world.vault, "backups", planned.id.0);
    if !remaining_objects.is_empty() {
        world.journal.violation("retention", format!("an expired copy left {remaining_objects:?}"));
    }
    deleted.await_removal(&system).await;
    aging.await_sleep().await;

    // The history no longer needs the objects of the backup that is kept.
    aging.set_clocks(LAST_HOUR).await;
    aging.write().await;
    aging.await_sleep().await;
    aging.expect_restorable(kept, kept_arn).await;
    world.journal.count(Event::BackupExpired);
}

fn is_planned(backup: &BackupRecord) -> bool {
    backup.run.is_some() && backup.table_name == AGING
}

/// Creates a table with a history.
pub(super) async fn begin(world: &Arc<World>, name: &'static str) -> BackupOperator {
    create_table(&Session::new(world, name), tables::create(name)).await;
    let mut backup_operator = BackupOperator::new(world, name, name).await;
    backup_operator.set_recovery(true).await;
    backup_operator.write().await;
    backup_operator
}

impl BackupOperator {
    pub(super) async fn set_recovery(&mut self, is_enabled: bool) {
        let recovery = match is_enabled {
            true => json!({"PointInTimeRecoveryEnabled": true, "RecoveryPeriodInDays": 1}),
            false => json!({"PointInTimeRecoveryEnabled": false}),
        };
        let body = json!({"TableName": self.table, "PointInTimeRecoverySpecification": recovery});
        self.retry_until_ok(Operation::UpdateContinuousBackups, &body).await;
        if is_enabled {
            self.window().await;
        }
    }

    /// Writes every key, and then deletes one, so that each partition with a history has new changes.
    pub(super) async fn write(&mut self) {
        for key in 0..KEYS {
            let item = tables::item(&format!("{}{key}", self.table), self.world.next_number());
            self.retry_until_ok(
                Operation::PutItem,
                &json!({"TableName": self.table, "Item": item}),
            )
            .await;
        }
        let key = tables::key(&format!("{}{}", self.table, self.operator.random.below(KEYS)));
        self.retry_until_ok(Operation::DeleteItem, &json!({"TableName": self.table, "Key": key}))
            .await;
    }

    async fn apply_plan(&mut self) {
        let plan = BackupPlan {
            name: "daily".to_owned(),
            tables: vec![self.table.to_owned()],
            schedules: vec!["0 0 * * *".to_owned()],
            retention: Retention { last: 1, ..Retention::default() },
            region: Some(REGIONS[self.world.plan.home].to_owned()),
            vault: Some(VAULT.to_owned()),
            ..BackupPlan::default()
        };
        let apply = AdminCall::ApplyPlan(Box::new(ApplyPlanRequest { plan, confirm: false }));
        self.await_report(apply, |_| true).await;
    }

    /// May split a partition, whose objects then have no leader that would expire them.
    pub(super) async fn split(&mut self) {
        let table = self.world.table(self.world.plan.home, self.table);
        let partition = table.and_then(|table| self.operator.random.pick(&table.partitions));
        if let Some(partition) = partition.filter(|_| self.operator.random.chance(500)) {
            let table = self.table.to_owned();
            let _ = self.call(AdminCall::PartitionSplit { table, partition: partition.0 }).await;
        }
    }

    /// Sets all clocks to this many hours after the true time, and may add a fault.
    pub(super) async fn set_clocks(&mut self, hours: u64) {
        let world = Arc::clone(&self.world);
        let random = &mut self.operator.random;
        world.journal.note(format_args!("all clocks are {hours} hours ahead"));
        for host in world.hosts() {
            host.clock.set_offset_ms(
                (hours * HOUR_MS).cast_signed() + random.around_zero(CLOCK_OFFSET_MS_MAX),
            );
        }
        let host = random.pick(&world.hosts_of(world.plan.home));
        let delay = random.millis(0, 20_000);
        let fault = random.below(3);
        let duration = random.millis(1_000, 5_000);
        rt::spawn(async move {
            rt::sleep(delay).await;
            if let Some(host) = host.filter(|_| fault == 0) {
                world.journal.event(Event::Kill, format_args!("node {}", host.id));
                host.crash(false);
            } else if fault == 1 {
                world.journal.event(Event::StoreFailing, format_args!("for {duration:?}"));
                world.store.outages.fetch_add(1, Relaxed);
                rt::sleep(duration).await;
                world.store.outages.fetch_sub(1, Relaxed);
            }
        });
        // Nodes align their timestamps with the wall clocks every 5 s.
        self.operator.pause(6_000, 7_000).await;
    }

    /// Waits for objects of the table that have `part` in their names and are not `known`.
    async fn await_objects(&mut self, part: &str, known: &[Path]) -> Vec<Path> {
        loop {
            let mut paths = self.objects(&self.world.store, "tables", self.id.0);
            paths.retain(|path| path.as_ref().contains(part) && !known.contains(path));
            if !paths.is_empty() {
                return paths;
            }
            self.operator.wait(format!("the archive has no new object with {part}")).await;
        }
    }

    /// Waits until the partitions sleep. Each maintains its archive before it next falls asleep.
    async fn await_sleep(&mut self) {
        let is_awake = |backup_operator: &BackupOperator| {
            let hosts = backup_operator.world.hosts_of(backup_operator.world.plan.home);
            let mut open = hosts
                .iter()
                .filter_map(|it| it.node())
                .flat_map(|it| it.context.hosting.partitions());
            open.any(|hosted| hosted.spec.table == backup_operator.id)
        };
        while is_awake(self) {
            self.operator.wait(format!("{} does not sleep", self.table)).await;
        }
    }

    async fn await_expiry(&mut self, paths: &[Path]) {
        while let Some(left) = paths.iter().find(|path| self.world.store.peek(path).is_some()) {
            self.operator.wait(format!("{left} has not expired")).await;
        }
        self.world.journal.count(Event::HistoryExpired);
    }

    /// The last day, and no more, is offered and can be restored and exported.
    async fn check_window(&mut self) {
        let Some((earliest, _)) = self.window().await else { return };
        let now_ms = self.world.hosts_of(self.world.plan.home)[0].clock.now_ms();
        if earliest.abs_diff(now_ms - 24 * HOUR_MS) > 60_000 {
            let detail = format!("at {now_ms}, a day of history begins at {earliest}");
            self.world.journal.violation("retention", detail);
        }
        self.restore(&Source::History(earliest + HOUR_MS / 6)).await;
        self.export_since(earliest + HOUR_MS).await;
    }

    pub(super) async fn expect_restorable(
        &mut self,
        backup: BackupRecord,
        arn: String,
    ) -> Option<Vec<Value>> {
        let name = format!("restored{}", self.world.next_number());
        self.request_restore(&Source::Backup(backup, arn), &name).await;
        self.check_table(&name, false).await
    }
}
