//! The names of states in admin responses. Scripts depend on these exact words.

use meridian_control::NodeState;
use meridian_control::region::Stage;
use meridian_control::table::{ReplicaStatus, TableStatus};

pub fn node_state(state: NodeState) -> &'static str {
    match state {
        NodeState::Active => "Active",
        NodeState::Draining => "Draining",
        NodeState::LostLog { .. } => "LostLog",
        NodeState::Removed { .. } => "Removed",
    }
}

pub fn stage(stage: Stage) -> &'static str {
    match stage {
        Stage::Active => "Active",
        Stage::Splitting => "Splitting",
        Stage::Pending => "Pending",
        Stage::Retired => "Retired",
    }
}

pub fn table_status(status: TableStatus) -> &'static str {
    match status {
        TableStatus::Creating => "Creating",
        TableStatus::Active => "Active",
        TableStatus::Updating => "Updating",
        TableStatus::Deleting => "Deleting",
    }
}

pub fn replica_status(status: ReplicaStatus) -> &'static str {
    match status {
        ReplicaStatus::Creating => "Creating",
        ReplicaStatus::CreationFailed => "CreationFailed",
        ReplicaStatus::Active => "Active",
        ReplicaStatus::Deleting => "Deleting",
    }
}
