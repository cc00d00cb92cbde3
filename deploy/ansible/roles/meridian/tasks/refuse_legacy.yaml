# Below feature level 5, a node that is restarted with this release exits, and the old release rejects the consent.
- name: Check that the cluster can be upgraded node by node
  when: meridian_cluster.ids | length > 0
  run_once: true
  ansible.builtin.assert:
    that: meridian_cluster.feature_level | int >= 5
    fail_msg: >-
      The cluster is at feature level {{ meridian_cluster.feature_level }}, and a rolling upgrade needs level 5. No host was
      changed. Either run upgrade.yaml and finalize.yaml of release 0.6.0 with its package, and then this playbook. Or stop
      every node, install the new package on every host, set upgrade_without_rollback = true in the topology's
      [node_settings], render it and run install.yaml, which cannot be undone.
    quiet: true
