//! The process's limit on open files, and how many of them each listener and the engine may use.
//!
//! # Invariants
//!
//! - Accepted connections never use the file descriptors that are reserved for storage and outgoing connections.
//!
//! Tested below, and with a real limit by `tests/operations/node/test_host.py`.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// With at least this limit, no listener is restricted by it.
pub const RECOMMENDED: usize = 32_768;
/// The soft limit is raised no further: the kernel's default `fs.nr_open`.
const SOFT_LIMIT_MAX: u64 = 1 << 20;
/// Most descriptors reserved for the log, the engine, snapshots, object stores and connections to peers.
const RESERVE_MAX: usize = 2048;
/// The engine's part of the reserve. The engine also gets the descriptors that the listeners do not need, up to the
/// maximum.
const TABLE_FILES_MIN: usize = 256;
const TABLE_FILES_MAX: usize = 131_072;
/// Most connections at one HTTP listener.
pub const HTTP_CONNECTIONS_MAX: usize = 10_000;
/// Most connections from peers.
const PEER_CONNECTIONS_MAX: usize = 1000;

/// Raises the soft limit to the hard limit, or as far as the kernel allows. The [`Budget`] follows the result.
pub fn raise_limit() {
    let Rlimit { current: Some(soft), maximum } = getrlimit(Resource::Nofile) else { return };
    for limit in limits_to_try(soft, maximum) {
        if setrlimit(Resource::Nofile, Rlimit { current: Some(limit), maximum }).is_ok() {
            return;
        }
    }
}

/// Ever lower limits above `soft`. macOS reports no hard limit, but may refuse more than `kern.maxfilesperproc`.
fn limits_to_try(soft: u64, hard: Option<u64>) -> impl Iterator<Item = u64> {
    let highest = hard.map_or(SOFT_LIMIT_MAX, |hard| hard.min(SOFT_LIMIT_MAX));
    let halves = std::iter::successors(Some(highest), |limit| Some(limit / 2));
    halves.take_while(move |limit| *limit > soft)
}

/// How many connections each listener accepts at a time, and how many files the engine keeps open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    /// The limit on open files.
    pub limit: usize,
    pub clients: usize,
    /// A router needs a second connection, to a node, for each client.
    pub router_clients: usize,
    pub admin: usize,
    pub peers: usize,
    pub table_files: usize,
}

impl Budget {
    /// The budget under the current soft limit.
    pub fn current() -> Budget {
        let soft = getrlimit(Resource::Nofile).current.and_then(|soft| usize::try_from(soft).ok());
        Budget::of(soft.unwrap_or(usize::MAX))
    }

    fn of(limit: usize) -> Budget {
        let reserve = (limit / 2).min(RESERVE_MAX);
        let peers = (limit / 8).min(PEER_CONNECTIONS_MAX);
        let admin = (limit / 16).min(HTTP_CONNECTIONS_MAX);
        let clients = (limit - reserve - peers - admin).min(HTTP_CONNECTIONS_MAX);
        let remaining = limit - reserve - peers - admin - clients;
        let table_files = (TABLE_FILES_MIN + remaining).min(TABLE_FILES_MAX);
        Budget { limit, clients, router_clients: clients.min(limit / 3), admin, peers, table_files }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_limit_is_halved_but_never_lowered() {
        assert_eq!(limits_to_try(256, None).find(|limit| *limit <= 10_240), Some(8192));
        assert_eq!(Vec::from_iter(limits_to_try(256, Some(1500))), [1500, 750, 375]);
        assert_eq!(limits_to_try(4096, Some(4096)).next(), None);
    }

    #[test]
    fn listeners_leave_a_reserve_under_every_limit() {
        for limit in (1024..70_000).chain([usize::MAX]) {
            let Budget { clients, router_clients, admin, peers, table_files, .. } =
                Budget::of(limit);
            assert!(clients + admin + peers + table_files + 256 <= limit, "{limit}");
            assert!(2 * router_clients + admin + 256 <= limit, "{limit}");
        }
        assert_eq!(Budget::of(1024).clients, 320);
        let ample = Budget::of(RECOMMENDED);
        assert_eq!((ample.clients, ample.router_clients, ample.peers), (10_000, 10_000, 1000));
        assert_eq!((Budget::of(4096).table_files, ample.table_files), (256, 17_928));
    }
}
