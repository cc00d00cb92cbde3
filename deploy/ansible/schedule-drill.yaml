# Installs the scheduled drill on `meridian_drill_host`. Without that variable, it changes nothing.
- name: Schedule the drill
  hosts: meridian_nodes:meridian_routers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Schedule the drill on one host
      when: meridian_drill_host | length > 0
      ansible.builtin.import_role: {name: meridian, tasks_from: drill.yaml}
