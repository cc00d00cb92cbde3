# The checks of a playbook whose decisions depend on every host.
- name: Refuse to run on a subset of the hosts
  run_once: true
  ansible.builtin.assert:
    that: ansible_limit is not defined
    fail_msg: This playbook must inspect every host. Run it without --limit; it changes only the hosts that need it.
    quiet: true

- name: Check the hosts
  ansible.builtin.import_tasks: check.yaml

- name: Refuse to create a second cluster
  run_once: true
  ansible.builtin.assert:
    that: meridian_cluster.ids | length > 0 or not meridian_cluster.recorded_id
    fail_msg: >-
      Cluster {{ meridian_cluster.recorded_id }} was bootstrapped from this directory, but no host in the topology has its
      data. To move the cluster to new hosts, first add them and then remove the old ones. Otherwise check that the data
      volumes are mounted. Only if the cluster is permanently lost, delete {{ meridian_cluster_id_file }} to bootstrap
      an empty one.
    quiet: true
