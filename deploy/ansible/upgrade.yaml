# Installs another package on the nodes and then on the routers, one at a time, each while the cluster is healthy.
# Until finalize.yaml has run, the same playbook with the previous package rolls the cluster back.
- name: Prepare the upgrade
  hosts: meridian_nodes:meridian_routers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the hosts
      ansible.builtin.import_role: {name: meridian, tasks_from: check_cluster.yaml}

    - name: Check the cluster's feature level
      ansible.builtin.import_role: {name: meridian, tasks_from: refuse_legacy.yaml}

    - name: Check the package and the host
      ansible.builtin.assert:
        that: meridian_package_path is file and meridian_host.version is not none
        fail_msg: >-
          {{ 'Name a .deb or a tarball on the administration machine with -e meridian_package=FILE.'
             if meridian_host.version else 'Meridian is not installed on this host. Run add-nodes.yaml first.' }}
        quiet: true

    - name: Note whether the package differs
      ansible.builtin.set_fact:
        meridian_is_outdated: "{{ meridian_host.package != meridian_package_digest }}"

- name: Upgrade the nodes, one at a time
  hosts: meridian_nodes
  serial: 1
  gather_facts: false
  any_errors_fatal: true
  vars: {meridian_service: node}
  tasks:
    - name: Upgrade the node
      when: meridian_is_outdated or meridian_pending.node.has_old_binary
      ansible.builtin.include_role: {name: meridian, tasks_from: upgrade.yaml}

- name: Upgrade the routers, one at a time
  hosts: meridian_routers
  serial: 1
  gather_facts: false
  any_errors_fatal: true
  vars: {meridian_service: router}
  tasks:
    - name: Upgrade the router
      when: meridian_is_outdated or meridian_pending.router.has_old_binary
      ansible.builtin.include_role: {name: meridian, tasks_from: upgrade.yaml}

- name: Confirm the result
  hosts: meridian_nodes:meridian_routers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the cluster's health
      ansible.builtin.import_role: {name: meridian, tasks_from: wait_healthy.yaml}
