//! Responds to the nodes that bootstrap a cluster or invite this node to one.

use crate::discovery::addresses;
use crate::nodes::membership::Membership;
use meridian_base::boxed;
use meridian_replica::identity::{Bootstrap, BootstrapNode};
use meridian_replica::messages::control::{ControlResponse, ExpectingMember};

impl Membership {
    /// Describes this node to another one, and records the caller.
    pub fn handle_hello(
        &self,
        node: u64,
        founder: BootstrapNode,
        cluster: Option<u64>,
    ) -> ControlResponse {
        addresses::record_reported_addresses(
            &self.addresses,
            cluster,
            [(node, founder.addresses.peer.clone())],
        );
        let founding = self.node.identity_file.bootstrap_record();
        let mut callers = self.callers.lock().expect("the lock is not poisoned");
        let is_founder = founding.as_ref().is_some_and(|f| f.nodes.contains_key(&node));
        if cluster.is_none() && !is_founder {
            callers.insert(node, founder);
        }
        let is_claimant = self.node.options.auto_join && founding.is_none();
        let claimant = is_claimant.then(|| self.guard.starts.tag());
        ControlResponse::Hello {
            node: self.node.id().0,
            founder: self.node.bootstrap_node(),
            founding: founding.map(Box::new),
            callers: callers.clone(),
            moved: addresses::changed_addresses(&self.addresses),
            rebuilds: true,
            members: self.node.identity_file.members(),
            directory: Some(self.guard.starts.directory()),
            claimant,
            expected_by: self.expecting_member(),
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
        let directory =
            founding.directories.get(&self.node.id().0).filter(|_| founding.founds_region);
        if directory.is_some_and(|it| *it != self.guard.starts.directory())
            && self.node.identity_file.cluster().is_none()
        {
            return Err("another data directory was chosen to bootstrap the region".to_owned());
        }
        self.groups.store_bootstrap_and_open(founding).await
    }

    /// A node that considers this process a member of its cluster, although this process has no cluster.
    pub(crate) fn expecting_member(&self) -> Option<ExpectingMember> {
        let (node, cluster) = self.node.peers.identity().dialling_member()?;
        Some(ExpectingMember { node: node.0, cluster: cluster.0 })
    }
}
