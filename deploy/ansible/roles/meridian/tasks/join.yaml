# Brings every started node into the cluster, and then starts the routers that are not running. A router that started
# earlier could fail over from its preferred region before that region is ready.
- name: Complete the cluster
  when: not ansible_check_mode
  block:
    - name: Add the new nodes
      when:
        - meridian_cluster.ids | length > 0 and not meridian_init.changed | default(false)
        - meridian_cluster.members | length < groups.meridian_nodes | length
      ansible.builtin.include_tasks: add.yaml

    - name: Wait for the nodes that were started
      when: meridian_is_node and not (meridian_pending.node.is_running and meridian_host.cluster_id)
      vars: {meridian_service: node}
      ansible.builtin.include_tasks: wait_ready.yaml

    - name: Declare the witnesses
      ansible.builtin.import_tasks: witnesses.yaml

    - name: Start the routers that are not running
      when: meridian_is_router and not meridian_pending.router.is_running
      vars: {meridian_service: router}
      ansible.builtin.include_tasks: start.yaml
