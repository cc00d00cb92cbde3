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

ansible_pipelining: true
# Without keepalives, a task on a shared SSH connection to a host that has died waits for TCP's timeout of 15 minutes.
# This replaces `ssh_extra_args` of ansible.cfg, but not `ssh_args` or `ssh_common_args`.
ansible_ssh_extra_args: -o ServerAliveInterval=5 -o ServerAliveCountMax=6
