# Changes nothing. Every playbook begins here, so a problem on one host stops the run before any host is changed.
- name: Check that the administration machine has the current binary
  run_once: true
  delegate_to: localhost
  vars: {ansible_become: false}
  ansible.builtin.command:
    argv: ["{{ meridian_program }}", admin, cluster, init, --if-needed, --help]
  check_mode: false
  changed_when: false

- name: Note the time
  run_once: true
  ansible.builtin.set_fact:
    meridian_started_ms: "{{ (now().timestamp() * 1000) | int }}"

- name: Inspect the hosts
  ansible.builtin.import_tasks: inspect.yaml

- name: Check the clock, the disk and the network
  vars:
    # The host read its clock between these two readings of the administration machine's clock.
    meridian_skew_ms: >-
      {{ [meridian_started_ms | int - meridian_host.time_ms, meridian_host.time_ms - meridian_cluster.inspected_ms | int] | max }}
    meridian_problems: >-
      {{ meridian_host.problems
         + (['The clock differs from that of the administration machine by at least ' ~ meridian_skew_ms ~ ' ms. Synchronize both.']
            if meridian_is_node and meridian_skew_ms | int > meridian_clock_skew_ms_max else [])
         + (['The clock is not synchronized. Enable NTP, or set meridian_require_ntp=false if it is synchronized by other means.']
            if meridian_is_node and meridian_require_ntp | bool and not meridian_host.is_clock_synchronized else []) }}
  ansible.builtin.assert:
    that: meridian_problems | length == 0
    fail_msg: "{{ meridian_problems | join(' ') }}"
    quiet: true

- name: Check that the hosts belong to one cluster
  run_once: true
  ansible.builtin.assert:
    that: (meridian_cluster.ids + [meridian_cluster.recorded_id]) | select | unique | length <= 1
    fail_msg: >-
      The hosts hold data of the clusters {{ meridian_cluster.ids | join(', ') }}, and {{ meridian_cluster_id_file }}
      names {{ meridian_cluster.recorded_id or 'none' }}. Remove the hosts of other clusters from the topology.
    quiet: true

- name: Check the ports, the secrets and the configuration
  ansible.builtin.import_tasks: compare.yaml
