//! The property `settings`: whatever the operator does to regions, nodes and partitions, every node in the end describes
//! the settings that were acknowledged last.
//!
//! A rebuilt region inherits its predecessor's settings. They are copied in the background, so it may have an earlier
//! value, but none from before the setup.

use super::queries::{expect_equal, query};
use super::setting::Setting;
use crate::cluster::operator::failback::fail_back_all;
use crate::cluster::operator::session::Session;
use crate::cluster::plan::{Plan, REGIONS, Site};
use crate::cluster::properties::convergence::eventually;
use crate::cluster::properties::health::check_health;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Failure, Route};
use crate::cluster::workload::tables::{ACCOUNTS, REGISTERS, ROAMING, STRONG};
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_admin::types::Tables;
use meridian_runtime as rt;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// How long a healthy cluster may take to copy settings to the global group.
const COPY_TIME: Duration = Duration::from_secs(3);

/// The outcomes of the requests that changed one setting of one replica.
struct Entry {
    table: &'static str,
    region: usize,
    setting: Setting,
    /// Oldest first, each with the site that had the table when it was requested.
    acknowledged: Vec<(Value, Site)>,
    /// The values of requests with an unknown outcome, which may take effect at any time.
    unknown: Vec<Value>,
}

#[derive(Default)]
pub struct Ledger(Vec<Entry>);

impl Entry {
    /// Requests a value once.
    async fn set(&mut self, world: &Arc<World>, value: Value) -> Result<(), Failure> {
        let site = world.hosts_of(self.region).first().ok_or(Failure::NotApplied)?.site;
        let (operation, body) = self.setting.request(self.region, self.table, &value);
        let result = Client::new(world, Route::Region(self.region)).attempt(operation, &body).await;
        match &result {
            Ok(_) => self.acknowledged.push((value, site)),
            Err(Failure::Unknown) => self.unknown.push(value),
            Err(_) => {}
        }
        result.map(drop)
    }

    fn allows(&self, world: &World, found: &Value) -> bool {
        let Some((last, site)) = self.acknowledged.last() else { return true };
        let is_inherited = world.changes.is_destroyed(*site);
        found == last
            || self.unknown.contains(found)
            || is_inherited && self.acknowledged.iter().any(|(value, _)| value == found)
    }
}

/// The permanent tables, each with the regions that keep it throughout.
fn replicas(plan: &Plan) -> Vec<(&'static str, Vec<usize>)> {
    let global = plan.global_tables().map(|table| (table, plan.regions().collect()));
    let at_home = [REGISTERS, ACCOUNTS, ROAMING, STRONG]
        .into_iter()
        .filter(|it| plan.has_table(it) && !plan.may_leave_home(it));
    global.chain(at_home.map(|table| (table, vec![plan.home]))).collect()
}

/// Applies a random subset of the settings to the tables.
pub async fn set_up(world: &Arc<World>) -> Ledger {
    let mut entries = Vec::new();
    if !world.plan.enables(Event::Settings) {
        return Ledger(entries);
    }
    let mut operator = Session::new(world, "settings");
    await_health(&mut operator).await;
    for (table, regions) in replicas(&world.plan) {
        for setting in Setting::SHARED.into_iter().chain(Setting::REGIONAL) {
            if operator.random.chance(300) {
                continue;
            }
            if Setting::SHARED.contains(&setting) {
                enable(&operator, table, setting).await;
            }
            for &region in &regions {
                let acknowledged = Vec::new();
                let unknown = Vec::new();
                let mut entry = Entry { table, region, setting, acknowledged, unknown };
                let value = setting.value(world.next_number());
                if Setting::SHARED.contains(&setting) {
                    entry.acknowledged.push((value, Site { region, generation: 0 }));
                } else {
                    while let Err(failure) = entry.set(world, value.clone()).await {
                        operator.wait(format!("{setting:?} of {table}: {failure:?}")).await;
                    }
                }
                entries.push(entry);
            }
        }
    }
    await_health(&mut operator).await;
    rt::sleep(COPY_TIME).await;
    Ledger(entries)
}

/// The faults of the setup can outlast it, and cause a region to be marked Lost.
async fn await_health(operator: &mut Session) {
    while let Err(reason) = check_health(&operator.world) {
        operator.wait(reason).await;
        fail_back_all(operator).await;
    }
}

/// Enables a shared setting, which is an error if the table already has it.
pub(super) async fn enable(operator: &Session, table: &str, setting: Setting) {
    let home = operator.world.plan.home;
    let value = setting.value(0);
    let mut client = Client::new(&operator.world, Route::Region(home));
    let (operation, body) = setting.request(home, table, &value);
    while setting.read(&mut client, home, table).await.as_ref() != Ok(&value) {
        let Err(failure) = client.attempt(operation, &body).await else { return };
        operator.wait(format!("{body}: {failure:?}")).await;
    }
}

pub async fn change(world: Arc<World>, mut ledger: Ledger) -> Ledger {
    let mut operator = Session::new(&world, "settings");
    let regional = ledger.0.iter_mut().filter(|it| Setting::REGIONAL.contains(&it.setting));
    let mut regional = Vec::from_iter(regional);
    while !regional.is_empty() && operator.next_action(&[Event::SettingChanged]).await.is_some() {
        let index = operator.random.index(regional.len());
        let entry = &mut *regional[index];
        let value = entry.setting.value(world.next_number());
        let subject = format!(
            "{:?} of {} in {} to {value}",
            entry.setting, entry.table, REGIONS[entry.region]
        );
        match entry.set(&world, value).await {
            Ok(()) => world.journal.event(Event::SettingChanged, subject),
            Err(failure) => world.journal.note(format_args!("not {subject}: {failure:?}")),
        }
    }
    ledger
}

pub async fn check(world: &Arc<World>, ledger: &Ledger) {
    let attempts = eventually(world);
    for entry in &ledger.0 {
        while attempts.should_retry("settings", check_entry(world, entry).await).await {}
    }
    while attempts.should_retry("settings", check_rpo_limits(world).await).await {}
}

async fn check_entry(world: &Arc<World>, entry: &Entry) -> Result<(), String> {
    let Entry { table, region, setting, acknowledged, unknown } = entry;
    for host in world.hosts_of(*region) {
        let found =
            setting.read(&mut Client::new(world, Route::Node(host.id)), *region, table).await;
        if !found.as_ref().is_ok_and(|found| entry.allows(world, found)) {
            return Err(format!(
                "{setting:?} of {table} is {found:?} on node {} of {}, after {acknowledged:?} and perhaps {unknown:?}",
                host.id, host.site
            ));
        }
    }
    Ok(())
}

async fn check_rpo_limits(world: &World) -> Result<(), String> {
    let Some(limit) = world.plan.rpo_limit else { return Ok(()) };
    for host in world.hosts_where(|host| world.plan.regions().contains(&host.site.region)) {
        let listed = query::<Tables>(world, &host, AdminCall::Tables).await?.tables;
        for name in world.plan.bounded_tables() {
            let found = listed.iter().find(|it| it.name == name).and_then(|it| it.rpo_limit_ms);
            let subject = format!("the RPO limit of {name} on node {}", host.id);
            expect_equal(&subject, found, Some(limit.ms()))?;
        }
    }
    Ok(())
}
