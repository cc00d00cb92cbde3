//! Keeps the stored member list (`IdentityFile::members`) equal to what the control groups record.

use meridian_base::NodeId;
use meridian_control::global::NodeRecord;
use meridian_replica::context::NodeContext;
use meridian_replica::identity::BootstrapNode;

/// Converts a node's record in the global state to an entry of the member list.
pub fn member(record: &NodeRecord) -> BootstrapNode {
    let region = record.region.clone();
    let zone = record.zone.clone();
    BootstrapNode { region, zone, addresses: record.addresses.clone() }
}

/// Adds, updates and removes the nodes that the control groups list. Other nodes stay in the member list, because a
/// replica that is still catching up does not know all nodes.
pub fn follow(node: &NodeContext) {
    let global = node.control.global_state();
    let region = node.control.region_state();
    let is_removed = |id: NodeId| {
        global.nodes().get(&id).is_some_and(|known| known.state.is_removed())
            || region.nodes().get(&id).is_some_and(|known| known.state.is_removed())
    };
    node.identity_file.update_members(|members| {
        members.extend(global.nodes().iter().map(|(id, record)| (id.0, member(record))));
        members.retain(|id, _| !is_removed(NodeId(*id)));
    });
}

/// The other members: those of this node's region, and those of other regions.
pub fn other_members(node: &NodeContext) -> (Vec<NodeId>, Vec<NodeId>) {
    let mut region_peers = Vec::new();
    let mut remote_peers = Vec::new();
    for (id, member) in node.identity_file.members() {
        if id != node.id().0 {
            if member.region == node.options.region {
                &mut region_peers
            } else {
                &mut remote_peers
            }
            .push(NodeId(id));
        }
    }
    (region_peers, remote_peers)
}
