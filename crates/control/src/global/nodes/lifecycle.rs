//! The global group's copies of the lifecycles of nodes. A copy only advances.

use crate::global::{Command, CommandResult, Done, GlobalState, Refusal};
use crate::node::{Intent, Lifecycle};
use meridian_base::NodeId;

impl GlobalState {
    /// The command that updates the copy of a node's lifecycle, if the copy is behind the region's record. Joining is not
    /// copied, because the global group makes a node a voter only once it has caught up.
    pub fn lifecycle_step(&self, node: NodeId, lifecycle: Lifecycle) -> Option<Command> {
        let known = self.nodes.get(&node).filter(|known| !known.state.is_removed())?;
        let copied = known.lifecycle.unwrap_or(Lifecycle::implied_by(known.state));
        let is_behind = ![copied.intent, Intent::Joining].contains(&lifecycle.intent)
            && known.lifecycle.is_none_or(|copy| copy.version < lifecycle.version);
        is_behind.then_some(Command::CopyLifecycle { node, lifecycle })
    }

    pub(in crate::global) fn copy_lifecycle(
        &mut self,
        id: NodeId,
        lifecycle: Lifecycle,
    ) -> CommandResult {
        let node = self.nodes.get_mut(&id).ok_or(Refusal::NodeNotFound)?;
        if node.state.is_removed()
            || node.lifecycle.is_some_and(|it| it.version >= lifecycle.version)
        {
            return Ok(Done::Changed);
        }
        node.lifecycle = Some(lifecycle);
        if lifecycle.intent == Intent::Removed {
            return self.remove_node(id, None);
        }
        node.state = lifecycle.applied_to(node.state);
        Ok(Done::Changed)
    }
}
