# Installs Meridian, creates the cluster unless it exists, adds new nodes and starts the routers.
- name: Install Meridian
  ansible.builtin.import_playbook: install.yaml

- name: Form the cluster
  hosts: meridian_nodes:meridian_routers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Bootstrap the cluster
      ansible.builtin.import_role: {name: meridian, tasks_from: bootstrap.yaml}

    - name: Add the nodes and start the routers
      ansible.builtin.import_role: {name: meridian, tasks_from: join.yaml}

    - name: Check the cluster's health
      ansible.builtin.import_role: {name: meridian, tasks_from: wait_healthy.yaml}
