//! An operator at a terminal, who sends admin calls and waits for conditions.

use crate::cluster::hosts::host::Host;
use crate::cluster::hosts::interruption::Interruption;
use crate::cluster::plan::REGIONS;
use crate::cluster::properties::health;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use crate::random::Random;
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::types::Failback;
use meridian_runtime as rt;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Interval between two attempts of a command, or two checks of a condition.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A call that did not succeed.
pub struct Failure {
    description: String,
    /// None if no node responded.
    pub error: Option<AdminError>,
}

impl Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)
    }
}

pub fn decode<R: Body>(response: &Value) -> R {
    R::from_json(response).expect("a node responds with the type of the call")
}

pub struct Session {
    pub world: Arc<World>,
    pub random: Random,
    /// Whether the last call was repeated because its handler was dropped.
    pub was_interrupted: bool,
    name: &'static str,
    /// The failures since the last success. Repeating them would push their cause out of the timeline.
    failures: BTreeSet<String>,
}

impl Session {
    pub fn new(world: &Arc<World>, name: &'static str) -> Session {
        Session {
            world: Arc::clone(world),
            random: world.random(name),
            was_interrupted: false,
            name,
            failures: BTreeSet::new(),
        }
    }

    /// Waits for the script's next step among `actions`, and adopts its random stream. Returns `None` if there is no
    /// such step, or once the fault phase has ended.
    pub async fn next_action(&mut self, actions: &[Event]) -> Option<Event> {
        self.world.journal.set_waiting(self.name, None);
        let step = self.world.agenda.next(|event| actions.contains(&event)).await?;
        self.random = step.random();
        // The step may be overdue.
        self.pause(0, 500).await;
        self.world.is_fault_phase.load(Relaxed).then(|| {
            self.world.journal.begin_step(&step);
            step.event
        })
    }

    pub async fn pause(&mut self, ms_min: u64, ms_max: u64) {
        rt::sleep(self.random.millis(ms_min, ms_max)).await;
    }

    /// Records why the operator cannot continue, and waits for the retry interval.
    pub fn wait(&self, reason: impl Display) -> impl Future<Output = ()> {
        self.world.journal.set_waiting(self.name, Some(reason.to_string()));
        rt::sleep(RETRY_INTERVAL)
    }

    pub async fn await_redundancy(&self) {
        while let Err(reason) = health::check_redundancy(&self.world) {
            self.wait(reason).await;
        }
    }

    /// Sends a call to a running node among those that `is_eligible` selects. It is repeated only if its handler is dropped.
    pub async fn call(
        &mut self,
        is_eligible: impl Fn(&Host) -> bool + Copy,
        call: AdminCall,
    ) -> Result<Value, Failure> {
        self.was_interrupted = false;
        loop {
            if let Some(response) = self.attempt(is_eligible, call.clone()).await? {
                self.world.journal.count_admin_call(&call);
                return Ok(response);
            }
            self.was_interrupted = true;
            self.pause(0, 3_000).await;
        }
    }

    /// Returns no response if the handler is dropped.
    async fn attempt(
        &mut self,
        is_eligible: impl Fn(&Host) -> bool,
        call: AdminCall,
    ) -> Result<Option<Value>, Failure> {
        let hosts = self.world.hosts_where(|host| is_eligible(host) && host.node().is_some());
        let unanswered = |description| Failure { description, error: None };
        let host = self
            .random
            .pick(&hosts)
            .ok_or_else(|| unanswered(format!("no node can take {call:?}")))?;
        let journal = &self.world.journal;
        let call_description = format!("{call:?} on node {}", host.id);
        journal.set_waiting(self.name, Some(call_description.clone()));
        let interruption = Interruption::draw(&self.world, &mut self.random, &call_description);
        let response = host.call(|node| async move { interruption.run(node.call(call)).await });
        let result = match response.expect("the node runs").await {
            Ok(None) => return Ok(None),
            Ok(Some(result)) => result.map(Some).map_err(|error| Failure {
                description: format!("{call_description}: {error}"),
                error: Some(error),
            }),
            Err(_) => Err(unanswered(format!("{call_description}: the process ended"))),
        };
        match &result {
            Ok(_) => {
                self.failures.clear();
                journal.note(format_args!("{call_description}: done"));
            }
            Err(reason) if self.failures.insert(reason.to_string()) => journal.note(reason),
            Err(_) => {}
        }
        result
    }

    /// Marks a region Lost.
    pub async fn fail_region(&mut self, region: usize) -> Result<(), Failure> {
        self.mark_lost(region, false).await
    }

    pub async fn mark_lost(
        &mut self,
        region: usize,
        without_majority: bool,
    ) -> Result<(), Failure> {
        let call = AdminCall::RegionFail {
            region: REGIONS[region].to_owned(),
            override_epoch: None,
            without_majority,
            force: true,
        };
        self.call(|host| host.site.region != region, call).await?;
        self.world.journal.count(Event::RegionFailed);
        if without_majority {
            self.world.journal.count(Event::FailedWithoutMajority);
        }
        Ok(())
    }

    pub async fn fail_back(&mut self, region: usize) -> Result<Failback, Failure> {
        let call = AdminCall::RegionRestore { region: REGIONS[region].to_owned(), force: false };
        let returned = self.call(|host| host.site.region != region, call).await?;
        self.world.journal.count(Event::Failback);
        self.world.routers.readmit(region);
        Ok(decode(&returned))
    }

    /// Repeats a call until it succeeds.
    pub async fn retry_until_ok(
        &mut self,
        is_eligible: impl Fn(&Host) -> bool + Copy,
        call: AdminCall,
    ) -> Value {
        loop {
            match self.call(is_eligible, call.clone()).await {
                Ok(response) => return response,
                Err(reason) => self.wait(reason).await,
            }
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.world.journal.set_waiting(self.name, None);
    }
}
