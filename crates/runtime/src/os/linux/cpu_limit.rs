//! The CPU quota of the process's control groups, which can be a fraction of a core.

use super::control_groups::{self, Group, read};

/// The quota in cores, or `None` if there is none.
pub fn cpu_quota_cores() -> Option<f64> {
    lowest_quota(&read("/proc/self/cgroup"), &read("/proc/self/mountinfo"))
}

fn lowest_quota(groups: &str, mountinfo: &str) -> Option<f64> {
    control_groups::find("cpu", groups, mountinfo).iter().filter_map(quota_of).reduce(f64::min)
}

fn quota_of(group: &Group) -> Option<f64> {
    let file = |name: &str| read(group.folder.join(name));
    let text = if group.is_v1 {
        format!("{} {}", file("cpu.cfs_quota_us"), file("cpu.cfs_period_us"))
    } else {
        file("cpu.max")
    };
    // A group without a quota has `max` or -1.
    let mut numbers = text.split_whitespace().map(str::parse::<std::num::NonZeroU32>);
    let quota_us = numbers.next()?.ok()?;
    let period_us = numbers.next()?.ok()?;
    Some(f64::from(quota_us.get()) / f64::from(period_us.get()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_quota_counts_even_below_one_core() {
        let mounted = tempfile::tempdir().unwrap();
        std::fs::create_dir(mounted.path().join("pod")).unwrap();
        let write = |name: &str, text: &str| std::fs::write(mounted.path().join(name), text);
        let quota = |groups: &str, file_system: &str| {
            let at = mounted.path().display();
            lowest_quota(groups, &format!("9 1 0:30 / {at} rw - {file_system}\n"))
        };
        write("pod/cpu.max", "max 100000\n").unwrap();
        assert_eq!(quota("0::/pod\n", "cgroup2 cgroup2 rw"), None);
        write("cpu.max", "50000 100000\n").unwrap();
        assert_eq!(quota("0::/pod\n", "cgroup2 cgroup2 rw"), Some(0.5));

        write("pod/cpu.cfs_period_us", "100000\n").unwrap();
        write("pod/cpu.cfs_quota_us", "-1\n").unwrap();
        assert_eq!(quota("3:cpu,cpuacct:/pod\n", "cgroup cgroup rw,cpu,cpuacct"), None);
        write("pod/cpu.cfs_quota_us", "25000\n").unwrap();
        assert_eq!(quota("3:cpu,cpuacct:/pod\n", "cgroup cgroup rw,cpu,cpuacct"), Some(0.25));
    }
}
