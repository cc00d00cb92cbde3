//! Retries the checks of properties that a healthy cluster must satisfy eventually.

use crate::cluster::world::World;
use meridian_runtime as rt;
use std::time::Duration;

/// How long a healthy cluster may take until its tables, indexes and streams are complete.
const TIMEOUT: Duration = Duration::from_secs(30);
const INTERVAL: Duration = Duration::from_secs(1);

pub struct Attempts<'a> {
    world: &'a World,
    deadline: rt::Instant,
}

pub fn eventually(world: &World) -> Attempts<'_> {
    within(world, TIMEOUT)
}

pub fn within(world: &World, timeout: Duration) -> Attempts<'_> {
    Attempts { world, deadline: rt::now() + timeout }
}

impl Attempts<'_> {
    /// Takes the result of a check, and returns whether to repeat it. A failure after the deadline is a violation.
    pub async fn should_retry(&self, property: &'static str, checked: Result<(), String>) -> bool {
        let Err(reason) = checked else { return false };
        if rt::now() >= self.deadline {
            self.world.journal.violation(property, reason);
            return false;
        }
        rt::sleep(INTERVAL).await;
        true
    }
}
