//! Loses or damages objects that a restore or an export is about to read, and later replaces them from a copy.

use super::BackupOperator;
use super::restores::Source;
use crate::cluster::hosts::object_store::Damage;
use crate::cluster::record::event::Event;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long after a repair a restore can still report the damage.
const REPORT_DELAY: Duration = Duration::from_secs(20);

impl BackupOperator {
    /// Returns the task that repairs the damage, if there is any.
    pub(super) fn damage(&mut self, source: &Source) -> Option<rt::JoinHandle<()>> {
        if !self.damages || self.operator.random.chance(300) {
            return None;
        }
        let world = Arc::clone(&self.world);
        let store = if matches!(source, Source::Copy(_)) { &world.vault } else { &world.store };
        let mut paths = match source {
            Source::Backup(backup, _) | Source::Copy(backup) => {
                self.objects(store, "backups", backup.id.0)
            }
            Source::History(_) => self.objects(store, "tables", self.id.0),
        };
        if matches!(source, Source::History(_)) {
            self.was_history_damaged = true;
            world.has_damaged_history.store(true, Relaxed);
            if self.operator.random.chance(300) {
                paths = self.objects(store, "tables", 0);
                paths.retain(|path| path.as_ref().contains("/bundles/"));
            }
        }
        let random = &mut self.operator.random;
        let mut damaged = Vec::new();
        for _ in 0..random.between(1, 1 + paths.len() as u64 / 4) {
            let path = random.pick(&paths)?;
            let damage = match random.below(5) {
                0 => Damage::Truncated(random.any()),
                1 => Damage::BitFlipped(random.any()),
                2 => Damage::ReplacedBy(random.pick(&paths)?),
                _ => Damage::Lost,
            };
            world.journal.event(Event::ObjectsDamaged, format_args!("{path}: {damage:?}"));
            store.damage(&path, &damage);
            damaged.push(path);
        }
        let store = Arc::clone(store);
        let duration = random.millis(2_000, 15_000);
        self.allow_logged_errors(duration);
        Some(rt::spawn(async move {
            rt::sleep(duration).await;
            damaged.iter().for_each(|path| store.repair(path));
        }))
    }

    /// A restore that lacks objects logs errors.
    pub(super) fn allow_logged_errors(&self, duration: Duration) {
        for host in self.world.hosts_of(self.world.plan.home) {
            self.world.journal.allow_failure_for(host.id.0, duration + REPORT_DELAY);
        }
    }
}
