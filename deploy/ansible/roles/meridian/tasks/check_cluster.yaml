# The checks of a playbook that needs an existing cluster.
- name: Check all hosts
  ansible.builtin.import_tasks: check_all.yaml

- name: Check that the cluster exists
  run_once: true
  ansible.builtin.assert:
    that: meridian_cluster.ids | length > 0 or ansible_check_mode
    fail_msg: No host belongs to a cluster yet. Run site.yaml first.
    quiet: true
