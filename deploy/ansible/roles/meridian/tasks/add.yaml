# Makes the nodes that install.yaml started members of the existing cluster.
- name: Read the cluster's members
  ansible.builtin.import_tasks: status.yaml

- name: Add the new regions and nodes
  delegate_to: localhost
  vars:
    ansible_become: false
    meridian_known_regions: "{{ (meridian_status.stdout | from_json).regions | map(attribute='name') | list }}"
  block:
    - name: Add the new regions
      run_once: true
      ansible.builtin.command:
        argv: "{{ meridian_cluster_admin + ['region', 'add', item] }}"
      loop: >-
        {{ groups.meridian_nodes | map('extract', hostvars, 'meridian_region') | unique
           | reject('in', meridian_known_regions) | list }}
      register: meridian_region_added
      until: meridian_region_added.rc == 0
      retries: "{{ meridian_retries }}"
      delay: "{{ meridian_delay_s }}"
      changed_when: true

    - name: Add the nodes that do not join by themselves
      when:
        - meridian_is_node and not meridian_host.cluster_id
        - meridian_rendered_files['node.toml'] | b64decode is not search('(?m)^auto_join = true')
        - meridian_region in meridian_known_regions
      throttle: 1
      ansible.builtin.command:
        argv: "{{ meridian_cluster_admin + ['node', 'add', meridian_node_id | string] }}"
      register: meridian_node_added
      until: meridian_node_added.rc == 0
      retries: "{{ meridian_retries }}"
      delay: "{{ meridian_delay_s }}"
      changed_when: true
