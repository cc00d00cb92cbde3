# Override these with `-e NAME=VALUE`, or in `group_vars` and `host_vars` beside the inventory.

# The .deb or tarball on the administration machine. Hosts without Meridian, and upgrades, require it.
meridian_package: ""
# The binary on the administration machine.
meridian_program: meridian
# How long to wait for a node to become ready, or for the cluster to become healthy.
meridian_timeout_s: 600
# Set this to false only to repair an unhealthy cluster. Restarts then wait only for the previous node to be ready.
meridian_require_health: true
# The free space that a new node needs for its data directory.
meridian_free_bytes_min: 1073741824
# Set this to false if the clocks are synchronized by a means that the kernel does not report.
meridian_require_ntp: true

# The inventory name of the node or router that runs the scheduled drill. Without one, no schedule is changed.
meridian_drill_host: ""
# Set this to false, and keep the host, to disable the schedule.
meridian_drill_enabled: true
# The arguments of `meridian drill`, such as `run region-crash --allow-lost-updates carts`.
meridian_drill: evacuate
# The stop condition: a URL that must return a status of 2xx, or a shell command.
meridian_drill_abort_unless: ""
# When the drill runs, as systemd's OnCalendar.
meridian_drill_calendar: Tue 10:00 UTC
# The drill's access key on the administration machine, as printed by `meridian admin key add USER --output json`.
meridian_drill_key_file: "{{ inventory_dir }}/secrets/drill-key.json"

ansible_pipelining: true
# Without keepalives, a task on a shared SSH connection to a host that has died waits for TCP's timeout of 15 minutes.
# This replaces `ssh_extra_args` of ansible.cfg, but not `ssh_args` or `ssh_common_args`.
ansible_ssh_extra_args: -o ServerAliveInterval=5 -o ServerAliveCountMax=6
