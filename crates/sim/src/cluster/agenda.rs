//! The steps of the script that have not been taken yet.

use crate::cluster::plan::{Plan, Step, When};
use crate::cluster::record::event::Event;
use meridian_runtime as rt;
use std::sync::{Mutex, OnceLock};

pub struct Agenda {
    steps: Mutex<Vec<Step>>,
    setup_began: rt::Instant,
    load_began: OnceLock<rt::Instant>,
}

impl Agenda {
    pub fn new(plan: &Plan) -> Agenda {
        Agenda {
            steps: Mutex::new(plan.steps.clone()),
            setup_began: rt::now(),
            load_began: OnceLock::new(),
        }
    }

    pub fn begin_load(&self) {
        self.load_began.get_or_init(rt::now);
    }

    /// Removes the first step of the current stage whose event matches the predicate, and waits for its start time.
    pub async fn next(&self, is_wanted: impl Fn(Event) -> bool) -> Option<Step> {
        let (step, due) = {
            let mut steps = self.steps.lock().expect("the lock is not poisoned");
            let mut wanted = steps.iter().enumerate().filter(|(_, step)| is_wanted(step.event));
            let (position, due) = wanted.find_map(|(at, step)| Some((at, self.due(step)?)))?;
            (steps.remove(position), due)
        };
        rt::sleep_until(due).await;
        Some(step)
    }

    fn due(&self, step: &Step) -> Option<rt::Instant> {
        match step.when {
            When::Throughout => None,
            When::Setup(at) => Some(self.setup_began + at),
            When::Load(at) => self.load_began.get().map(|began| *began + at),
        }
    }
}
