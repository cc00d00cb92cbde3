# Installs Meridian on the hosts that lack it, and starts their nodes. Does not create a cluster.
- name: Install Meridian
  hosts: meridian_nodes:meridian_routers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the hosts
      ansible.builtin.import_role: {name: meridian, tasks_from: check_all.yaml}

    - name: Check for removed nodes
      ansible.builtin.import_role: {name: meridian, tasks_from: check_removals.yaml}

    - name: Install and start the nodes
      ansible.builtin.import_role: {name: meridian, tasks_from: install.yaml}
