//! Whether the cluster accepts the console's own credentials, with which it records while no page is open.

use std::time::{Duration, Instant};

/// Every node logs a refused call, so the backoff doubles up to an hour.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnAccess {
    Unknown,
    Granted,
    Refused { at: Instant, backoff: Duration },
}

impl OwnAccess {
    pub fn needs_probe(self, now: Instant) -> bool {
        match self {
            OwnAccess::Unknown => true,
            OwnAccess::Granted => false,
            OwnAccess::Refused { at, backoff } => now >= at + backoff,
        }
    }

    /// The state after a probe, whose `response` is `None` if no node responded. The cluster may accept a new key a
    /// moment later, but it will never accept a console without credentials.
    pub fn after_probe(
        self,
        response: Option<bool>,
        has_credentials: bool,
        now: Instant,
    ) -> OwnAccess {
        let backoff = match self {
            _ if !has_credentials => BACKOFF_MAX,
            OwnAccess::Refused { backoff, .. } => (backoff * 2).min(BACKOFF_MAX),
            OwnAccess::Unknown | OwnAccess::Granted => BACKOFF_MIN,
        };
        match response {
            None => self,
            Some(true) => OwnAccess::Granted,
            Some(false) => OwnAccess::Refused { at: now, backoff },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_console_that_is_refused_asks_rarely() {
        for (has_credentials, expected) in [(false, 24..=24), (true, 30..=34)] {
            let mut access = OwnAccess::Unknown;
            let start = Instant::now();
            let mut asked = 0;
            for now in (0..24 * 3600).step_by(15).map(|at| start + Duration::from_secs(at)) {
                if access.needs_probe(now) {
                    access = access.after_probe(Some(false), has_credentials, now);
                    asked += 1;
                }
            }
            assert!(expected.contains(&asked), "{asked}");
        }
    }
}
