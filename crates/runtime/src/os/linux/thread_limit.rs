//! The limit on threads of the process's control groups.

use super::control_groups::{self, Group, read};

/// The most threads that all processes of the group may have together, or `None` if there is no limit.
pub(crate) fn thread_quota() -> Option<u64> {
    let groups =
        control_groups::find("pids", &read("/proc/self/cgroup"), &read("/proc/self/mountinfo"));
    groups.iter().filter_map(quota_of).min()
}

/// A group without a limit has `max`.
fn quota_of(group: &Group) -> Option<u64> {
    read(group.folder.join("pids.max")).trim().parse().ok()
}
