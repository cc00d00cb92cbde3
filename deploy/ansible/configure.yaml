# Installs changed files. Services whose settings changed restart one at a time, each while the cluster is healthy.
- name: Find the changed files
  hosts: meridian_nodes:meridian_routers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the hosts
      ansible.builtin.import_role: {name: meridian, tasks_from: check_cluster.yaml}

    - name: Install the files that need no restart
      when: meridian_pending[meridian_service].paths | length > 0 and meridian_pending[meridian_service].restart | length == 0
      ansible.builtin.include_role: {name: meridian, tasks_from: write.yaml}
      loop: "{{ meridian_services }}"
      loop_control: {loop_var: meridian_service}

- name: Reconfigure the nodes, one at a time
  hosts: meridian_nodes
  serial: 1
  gather_facts: false
  any_errors_fatal: true
  vars: {meridian_service: node}
  tasks:
    - name: Reconfigure the node
      when: meridian_pending.node.restart | length > 0
      ansible.builtin.include_role: {name: meridian, tasks_from: reconfigure.yaml}

- name: Reconfigure the routers, one at a time
  hosts: meridian_routers
  serial: 1
  gather_facts: false
  any_errors_fatal: true
  vars: {meridian_service: router}
  tasks:
    - name: Reconfigure the router
      when: meridian_pending.router.restart | length > 0
      ansible.builtin.include_role: {name: meridian, tasks_from: reconfigure.yaml}

- name: Confirm the result
  hosts: meridian_nodes:meridian_routers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the cluster's health
      ansible.builtin.import_role: {name: meridian, tasks_from: wait_healthy.yaml}

# The drill's cluster file must list the current nodes.
- name: Schedule the drill
  ansible.builtin.import_playbook: schedule-drill.yaml
