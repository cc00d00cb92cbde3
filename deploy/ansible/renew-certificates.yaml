# Installs the rendered certificates and reloads them without a restart. It does not require a healthy cluster
# beforehand, because expired certificates may be the reason why it is not.
- name: Renew the certificates
  hosts: meridian_nodes:meridian_routers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the hosts
      ansible.builtin.import_role: {name: meridian, tasks_from: check.yaml}

    - name: Install and reload the certificates
      vars: {meridian_only_certificates: true}
      ansible.builtin.include_role: {name: meridian, tasks_from: write.yaml}
      loop: "{{ meridian_services }}"
      loop_control: {loop_var: meridian_service}

    - name: Check the cluster's health
      ansible.builtin.import_role: {name: meridian, tasks_from: wait_healthy.yaml}
