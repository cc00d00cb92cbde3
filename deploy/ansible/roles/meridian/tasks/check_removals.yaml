# Removing a node cannot be undone, so only remove-nodes.yaml does it.
- name: Check for nodes that have left the topology
  when:
    - groups.meridian_removed_nodes | length > 0
    - meridian_cluster.members | map('extract', hostvars, 'meridian_pending') | selectattr('node.is_running') | list | length > 0
  block:
    - name: Read the cluster's members
      ansible.builtin.import_tasks: status.yaml

    - name: Refuse to remove nodes implicitly
      run_once: true
      ansible.builtin.assert:
        that: meridian_leaving_nodes | length == 0
        fail_msg: >-
          The topology no longer lists the nodes {{ meridian_leaving_nodes | map(attribute='id') | list }}, which are
          still members. Run remove-nodes.yaml to remove them permanently.
        quiet: true
