//! The configured seeds. A seed that is a host name stands for all of its addresses.

use futures_util::future::join_all;
use meridian_replica::options::Options;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The current addresses of the seeds.
pub struct Seeds {
    /// The addresses of each seed.
    pub addresses: Vec<Vec<String>>,
    /// The addresses of this node.
    pub own: BTreeSet<String>,
}

impl Seeds {
    pub async fn resolve(options: &Options) -> Seeds {
        let advertised = &options.addresses.peer;
        let mut own = BTreeSet::from([advertised.clone()]);
        let others = options.seeds.iter().filter(|seed| *seed != advertised);
        let addresses = join_all(others.map(|seed| resolve(options, seed))).await;
        if !addresses.is_empty() {
            own.extend(resolve(options, advertised).await);
        }
        Seeds { addresses, own }
    }

    /// All addresses except this node's.
    pub fn others(&self) -> BTreeSet<String> {
        self.addresses.iter().flatten().filter(|one| !self.own.contains(*one)).cloned().collect()
    }
}

/// A name that does not resolve is returned unchanged, so that connecting to it fails with its name.
async fn resolve(options: &Options, address: &str) -> Vec<String> {
    if address.parse::<SocketAddr>().is_err() {
        let resolver = Arc::clone(&options.resolver);
        let name = address.to_owned();
        let resolved = rt::timeout(RESOLVE_TIMEOUT, rt::blocking(move || resolver(&name))).await;
        if let Ok(Ok(found)) = resolved
            && !found.is_empty()
        {
            return found.iter().map(ToString::to_string).collect();
        }
    }
    vec![address.to_owned()]
}
