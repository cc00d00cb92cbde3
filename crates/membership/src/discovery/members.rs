//! Keeps the stored member list (`IdentityFile::members`) equal to what the control groups record.

use meridian_base::NodeId;
use meridian_control::global::NodeRecord;
use meridian_replica::context::NodeContext;
use meridian_replica::identity::BootstrapNode;

/// A node of the global group's state as the member list has it.
pub fn member(record: &NodeRecord) -> BootstrapNode {
    let (region, zone) = (record.region.clone(), record.zone.clone());
    BootstrapNode { region, zone, addresses: record.addresses.clone() }
}

/// Adds, updates and removes the nodes that the control groups name. The others stay: a replica that is still
/// catching up does not know all nodes.
pub fn follow(node: &NodeContext) {
    let (global, region) = (node.control.global_state(), node.control.region_state());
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
pub fn others(node: &NodeContext) -> (Vec<NodeId>, Vec<NodeId>) {
    let (mut near, mut far) = (Vec::new(), Vec::new());
    for (id, member) in node.identity_file.members() {
        if id != node.id().0 {
            if member.region == node.options.region { &mut near } else { &mut far }
                .push(NodeId(id));
        }
    }
    (near, far)
}
