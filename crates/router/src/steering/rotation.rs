//! Chooses the node of a region that the router asks next for the cluster's records.
//!
//! Configured nodes are kept after their removal. Waiting for each of them in turn would leave the router without
//! updates for seconds, in which it could miss the replacement of the last node that it knows.

use meridian_config::Address;
use std::collections::BTreeSet;

/// While some nodes respond, one request in this many goes to a node that failed to respond.
const RETRY_TURNS: usize = 4;

#[derive(Default)]
pub(crate) struct Rotation {
    silent: BTreeSet<String>,
    turn: usize,
    /// The number of requests to responding nodes, and the number to silent nodes.
    requests: [usize; 2],
}

impl Rotation {
    pub(crate) fn pick<'a>(&mut self, endpoints: &'a [Address]) -> Option<&'a Address> {
        self.silent.retain(|name| endpoints.iter().any(|it| it.as_str() == name));
        let (silent, responding): (Vec<_>, Vec<_>) =
            endpoints.iter().partition(|it| self.silent.contains(it.as_str()));
        self.turn += 1;
        let is_retry =
            responding.is_empty() || !silent.is_empty() && self.turn.is_multiple_of(RETRY_TURNS);
        let candidates = if is_retry { silent } else { responding };
        let requests = &mut self.requests[usize::from(is_retry)];
        let picked = candidates.get(*requests % candidates.len().max(1));
        *requests += 1;
        picked.copied()
    }

    pub(crate) fn record(&mut self, endpoint: &Address, has_responded: bool) {
        if has_responded {
            self.silent.remove(endpoint.as_str());
        } else {
            self.silent.insert(endpoint.as_str().to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_nodes_get_a_quarter_of_the_requests_until_they_respond() {
        let endpoints = ["a:1", "b:1", "c:1", "d:1"].map(|it| it.parse::<Address>().unwrap());
        let mut rotation = Rotation::default();
        let mut requests = |running: &str| {
            let ask = |_| {
                let endpoint = rotation.pick(&endpoints).unwrap();
                let name = &endpoint.as_str()[..1];
                rotation.record(endpoint, running.contains(name));
                name
            };
            let names = Vec::from_iter((0..72).map(ask).skip(48));
            ["a", "b", "c", "d"].map(|name| names.iter().filter(|it| **it == name).count())
        };
        assert_eq!(requests("d"), [2, 2, 2, 18]);
        assert_eq!(requests(""), [6; 4]);
        assert_eq!(requests("abcd"), [6; 4]);
    }
}
