//! Responds to the nodes that bootstrap a cluster or invite this node to one.

use crate::discovery::addresses;
use crate::nodes::membership::Membership;
use meridian_base::boxed;
use meridian_replica::identity::{Bootstrap, BootstrapNode};
use meridian_replica::messages::control::{Contact, ControlAnswer};

impl Membership {
    /// Describes this node to another one, and records the caller.
    pub fn answer_hello(
        &self,
        node: u64,
        founder: BootstrapNode,
        cluster: Option<u64>,
    ) -> ControlAnswer {
        addresses::hear(&self.addresses, cluster, [(node, founder.addresses.peer.clone())]);
        let founding = self.identity_file.founding();
        let mut callers = self.callers.lock().expect("no holder panics");
        let is_founder = founding.as_ref().is_some_and(|f| f.nodes.contains_key(&node));
        if cluster.is_none() && !is_founder {
            callers.insert(node, founder);
        }
        let is_claimant = self.options.auto_join && founding.is_none();
        let claimant = is_claimant.then(|| self.guard.starts.tag());
        ControlAnswer::Hello {
            node: self.id().0,
            founder: self.founder(),
            founding: founding.map(Box::new),
            callers: callers.clone(),
            moved: addresses::moved(&self.addresses),
            rebuilds: true,
            members: self.identity_file.members(),
            directory: Some(self.guard.starts.directory()),
            claimant,
            expected_by: self.expected_by(),
        }
    }

    /// Stores a bootstrap record or an invitation, and opens the control groups.
    #[boxed]
    pub async fn accept_bootstrap(&self, founding: &Bootstrap) -> Result<(), String> {
        // `node add` and `auto_join` may both invite the node.
        let idle = if founding.joined {
            Ok(self.is_init_unfinished.lock().await)
        } else {
            self.is_init_unfinished.try_lock()
        };
        let _idle = idle.map_err(|_| "another `cluster init` is running on this node")?;
        let directory = founding.directories.get(&self.id().0).filter(|_| founding.founds_region);
        if directory.is_some_and(|it| *it != self.guard.starts.directory())
            && self.identity_file.cluster().is_none()
        {
            return Err("another data directory was chosen to bootstrap the region".to_owned());
        }
        self.groups.found(founding).await
    }

    /// If this process has no cluster: a node that takes it for a member of one.
    pub(crate) fn expected_by(&self) -> Option<Contact> {
        let (node, cluster) = self.peers.identity().expected_by()?;
        Some(Contact { node: node.0, cluster: cluster.0 })
    }
}
