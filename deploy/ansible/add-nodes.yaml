# Adds the topology's new nodes, routers and regions to an existing cluster.
- name: Add the new hosts
  hosts: meridian_nodes:meridian_routers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the hosts
      ansible.builtin.import_role: {name: meridian, tasks_from: check_cluster.yaml}

    - name: Check for removed nodes
      ansible.builtin.import_role: {name: meridian, tasks_from: check_removals.yaml}

    - name: Install and start the nodes
      ansible.builtin.import_role: {name: meridian, tasks_from: install.yaml}

    - name: Add the nodes and start the routers
      ansible.builtin.import_role: {name: meridian, tasks_from: join.yaml}

- name: Apply changed files
  ansible.builtin.import_playbook: configure.yaml
