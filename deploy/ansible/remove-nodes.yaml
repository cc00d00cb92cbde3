# Permanently removes the nodes that have left the topology, and adds the hosts that replace them. Dead nodes are
# removed first. Running nodes are drained after their replacements have joined.
- name: Remove and replace nodes
  hosts: meridian_nodes:meridian_routers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the hosts
      ansible.builtin.import_role: {name: meridian, tasks_from: check_cluster.yaml}

    - name: Check the package
      ansible.builtin.import_role: {name: meridian, tasks_from: check_package.yaml}

    - name: Read the cluster's members
      ansible.builtin.import_role: {name: meridian, tasks_from: status.yaml}

    - name: Refuse to remove a whole region
      run_once: true
      vars:
        meridian_regions: "{{ groups.meridian_nodes | map('extract', hostvars, 'meridian_region') | list }}"
      ansible.builtin.assert:
        that: meridian_leaving_nodes | rejectattr('region', 'in', meridian_regions) | list | length == 0
        fail_msg: >-
          The topology no longer lists a region that still has members. Evacuate it, and remove it with
          `meridian admin region remove`, first.
        quiet: true

    - name: Remove the dead nodes
      when: inventory_hostname == ansible_play_hosts[0]
      ansible.builtin.include_role: {name: meridian, tasks_from: remove.yaml}
      loop: "{{ meridian_leaving_nodes | rejectattr('alive') | list }}"
      loop_control: {loop_var: meridian_leaving, label: "node {{ meridian_leaving.id }}"}

    - name: Install and start the new nodes
      ansible.builtin.import_role: {name: meridian, tasks_from: install.yaml}

    - name: Add the nodes and start the routers
      ansible.builtin.import_role: {name: meridian, tasks_from: join.yaml}

    - name: Read the cluster's members again
      ansible.builtin.import_role: {name: meridian, tasks_from: status.yaml}

    - name: Remove the remaining nodes, one at a time
      when: inventory_hostname == ansible_play_hosts[0]
      ansible.builtin.include_role: {name: meridian, tasks_from: remove.yaml}
      loop: "{{ meridian_leaving_nodes }}"
      loop_control: {loop_var: meridian_leaving, label: "node {{ meridian_leaving.id }}"}

- name: Stop the removed nodes and routers, whose data and secrets stay on their hosts
  hosts: meridian_removed_nodes:meridian_removed_routers
  gather_facts: false
  become: true
  ignore_unreachable: true
  tasks:
    - name: Stop the service
      when: not meridian_address_reused | default(false)
      ansible.builtin.include_role: {name: meridian, tasks_from: retire.yaml}

- name: Apply changed files
  ansible.builtin.import_playbook: configure.yaml
