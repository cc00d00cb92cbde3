# Upgrades `meridian_service` on one host, and leaves its configuration as it is.
- name: Check the cluster's health before a restart
  ansible.builtin.import_tasks: wait_healthy.yaml

# A host that is both a node and a router received the package with its node.
- name: Replace the package
  when: meridian_host.package != meridian_package_digest and meridian_service == meridian_services[0]
  ansible.builtin.import_tasks: package.yaml

- name: Restart the service
  vars:
    meridian_unit: "{{ meridian_units[meridian_service] }}"
  ansible.builtin.import_tasks: restart.yaml
