//! The memory limit of the process, from the machine and its control groups (cgroup v1 and v2).
//!
//! Tested below on directory trees like those of systemd, Docker and Kubernetes.

use super::control_groups::{self, Group, read};

/// The memory that this process may use: the machine's memory, or the limit of its control groups if that is lower.
pub fn memory_bytes() -> Option<u64> {
    let machine = super::bytes_field(&read("/proc/meminfo"), "MemTotal:")?;
    let groups = cgroup_limit(&read("/proc/self/cgroup"), &read("/proc/self/mountinfo"));
    Some(groups.map_or(machine, |limit| limit.min(machine)))
}

/// The lowest limit of the process's groups and their ancestors.
fn cgroup_limit(groups: &str, mountinfo: &str) -> Option<u64> {
    control_groups::find("memory", groups, mountinfo).iter().filter_map(limit_of).min()
}

fn limit_of(group: &Group) -> Option<u64> {
    let file = |name: &str| read(group.folder.join(name));
    if !group.is_v1 {
        // Above `memory.high`, the kernel slows the process down until it is useless.
        let limit = |name: &str| file(name).trim().parse::<u64>().ok();
        return ["memory.max", "memory.high"].into_iter().filter_map(limit).min();
    }
    // This limit includes the ancestors that a container does not see.
    let inherited = file("memory.stat")
        .lines()
        .find_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.parse().ok());
    inherited.or_else(|| file("memory.limit_in_bytes").trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit with a hierarchy of which `root` is mounted, and which has these files.
    fn limit(groups: &str, root: &str, file_system: &str, files: &[(&str, &str)]) -> Option<u64> {
        let mounted = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let file = mounted.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, format!("{text}\n")).unwrap();
        }
        let at = mounted.path().display();
        let mountinfo = format!(
            "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n9 1 0:30 {root} {at} rw shared:4 - {file_system}\n"
        );
        cgroup_limit(groups, &mountinfo)
    }

    #[test]
    fn the_lowest_limit_of_cgroup_v2_counts() {
        let limit = |own, files| limit(own, "/", "cgroup2 cgroup2 rw", files);
        let own = "1:cpu:/\n0::/slice/unit\n";
        assert_eq!(limit(own, &[("slice/unit/memory.max", "max")]), None);
        assert_eq!(
            limit(own, &[("slice/unit/memory.max", "max"), ("slice/memory.max", "300")]),
            Some(300)
        );
        assert_eq!(
            limit(own, &[("slice/unit/memory.max", "200"), ("slice/memory.max", "300")]),
            Some(200)
        );
        assert_eq!(limit("0::/\n", &[("memory.max", "200")]), Some(200));
        assert_eq!(limit("0::/\n", &[("memory.max", "max"), ("memory.high", "150")]), Some(150));
        assert_eq!(limit("0::/\n", &[("memory.max", "100"), ("memory.high", "150")]), Some(100));
    }

    #[test]
    fn the_lowest_limit_of_cgroup_v1_counts() {
        let own = "5:cpu:/other\n4:blkio,memory:/pod/box\n0::/\n";
        let v1 = "cgroup cgroup rw,blkio,memory";
        let host = [
            ("memory.limit_in_bytes", "9223372036854771712"),
            ("pod/box/memory.limit_in_bytes", "300"),
            ("other/memory.limit_in_bytes", "1"),
        ];
        assert_eq!(limit(own, "/", v1, &host), Some(300));
        assert_eq!(limit(own, "/", "cgroup cgroup rw,cpu", &host), None);
        let container = ("memory.limit_in_bytes", "300");
        assert_eq!(limit(own, "/pod/box", v1, &[container]), Some(300));
        let of_pod = ("memory.stat", "cache 7\nhierarchical_memory_limit 200");
        assert_eq!(limit(own, "/pod/box", v1, &[container, of_pod]), Some(200));
    }
}
