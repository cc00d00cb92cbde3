//! Finds the control groups (cgroup v1 and v2) that limit the process.
//!
//! Tested by `memory_limit.rs` and `cpu_limit.rs`.

use std::path::{Path, PathBuf};

pub(super) struct Group {
    pub is_v1: bool,
    pub folder: PathBuf,
}

/// Reads a kernel file; empty if it does not exist. Paths in it need not be UTF-8.
pub(super) fn read(file: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned()
}

/// The process's groups and their ancestors, in all mounted hierarchies that can have `controller`. `groups` and
/// `mountinfo` are the contents of those files in `/proc/self`.
pub(super) fn find(controller: &str, groups: &str, mountinfo: &str) -> Vec<Group> {
    let hierarchies = mountinfo.lines().filter_map(|line| Hierarchy::parse(controller, line));
    hierarchies.filter_map(|mounted| mounted.groups(controller, groups)).flatten().collect()
}

struct Hierarchy {
    is_v1: bool,
    /// The group that is visible at the mount point: in a container, usually the container's own.
    root: PathBuf,
    mount_point: PathBuf,
}

impl Hierarchy {
    /// Parses a line of `mountinfo`; see proc_pid_mountinfo(5).
    fn parse(controller: &str, line: &str) -> Option<Hierarchy> {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut fields = file_system.split(' ');
        let is_v1 = match (fields.next()?, fields.nth(1)?) {
            ("cgroup2", _) => false,
            ("cgroup", options) if lists(options, controller) => true,
            _ => return None,
        };
        let unescape =
            |path: &str| PathBuf::from(path.replace("\\040", " ").replace("\\134", "\\"));
        let mut paths = mount.split(' ').skip(3).map(unescape);
        Some(Hierarchy { is_v1, root: paths.next()?, mount_point: paths.next()? })
    }

    fn groups(&self, controller: &str, groups: &str) -> Option<Vec<Group>> {
        let own = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_here =
                if self.is_v1 { lists(controllers, controller) } else { controllers.is_empty() };
            is_here.then_some(Path::new(path))
        })?;
        let visible = own.strip_prefix(&self.root).ok()?.ancestors();
        let group = |path: &Path| Group { is_v1: self.is_v1, folder: self.mount_point.join(path) };
        Some(visible.map(group).collect())
    }
}

fn lists(controllers: &str, controller: &str) -> bool {
    controllers.split(',').any(|name| name == controller)
}
