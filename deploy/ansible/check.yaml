# Checks the hosts' clocks, ports, disks, secrets and configuration. Changes nothing.
- name: Check the hosts
  hosts: meridian_nodes:meridian_routers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the hosts
      ansible.builtin.import_role: {name: meridian, tasks_from: check.yaml}
