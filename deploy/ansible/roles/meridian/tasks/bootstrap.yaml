# A cluster is created only if no host has belonged to one and none is recorded; see also check_all.yaml. If some hosts
# are members but nothing is recorded, a bootstrap may have been interrupted: a member completes it if so.
- name: Bootstrap the cluster and record its id
  when: not meridian_cluster.recorded_id and not ansible_check_mode
  run_once: true
  delegate_to: localhost
  vars: {ansible_become: false}
  block:
    - name: Bootstrap the cluster
      when: meridian_cluster.members | length < groups.meridian_nodes | length
      ansible.builtin.command:
        argv: >-
          {{ meridian_admin + ['cluster', 'init', '--if-needed', '--timeout', meridian_timeout_s ~ 's', '--output', 'json']
             + ['--endpoint', hostvars[(meridian_cluster.members + groups.meridian_nodes) | first].meridian_admin_url]
             + ([] if meridian_cluster.members else ['--nodes', meridian_node_count | string]) }}
      register: meridian_init
      changed_when: meridian_init.rc == 0 and not (meridian_init.stdout | from_json).already_bootstrapped

    - name: Record the cluster's id
      ansible.builtin.copy:
        content: "{{ meridian_cluster.ids[0] if meridian_cluster.ids else (meridian_init.stdout | from_json).cluster_id }}\n"
        dest: "{{ meridian_cluster_id_file }}"
        mode: "0600"
