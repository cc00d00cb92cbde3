# Installs Meridian where it is missing, and starts the nodes that are not running. Running services are not touched.
- name: Check the package
  ansible.builtin.import_tasks: check_package.yaml

- name: Install Meridian on the new hosts
  when: not meridian_host.version
  ansible.builtin.include_tasks: package.yaml

- name: Start the nodes that are not running
  when: meridian_is_node and not meridian_pending.node.is_running and not ansible_check_mode
  vars: {meridian_service: node}
  ansible.builtin.include_tasks: start.yaml
