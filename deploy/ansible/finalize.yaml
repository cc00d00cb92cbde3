# Finalizes an upgrade, which cannot be undone, and then installs the settings of the new release.
- name: Finalize the upgrade
  hosts: meridian_nodes:meridian_routers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the hosts
      ansible.builtin.import_role: {name: meridian, tasks_from: check_cluster.yaml}

    - name: Check the cluster's health
      ansible.builtin.import_role: {name: meridian, tasks_from: wait_healthy.yaml}

    - name: Check that the host runs its installed version
      ansible.builtin.assert:
        that: meridian_cluster.versions | length == 1 and meridian_pending.values() | selectattr('has_old_binary') | list | length == 0
        fail_msg: Not every node and router runs the same version. Complete upgrade.yaml first.
        quiet: true

    - name: Raise the feature level
      when: not ansible_check_mode
      run_once: true
      delegate_to: localhost
      vars: {ansible_become: false}
      ansible.builtin.command:
        argv: "{{ meridian_cluster_admin + ['upgrade', 'finalize', '--output', 'json'] }}"
      register: meridian_finalized
      changed_when: meridian_finalized.rc == 0 and (meridian_finalized.stdout | from_json).raised

    - name: Declare the witnesses
      ansible.builtin.import_role: {name: meridian, tasks_from: witnesses.yaml}

- name: Apply changed files
  ansible.builtin.import_playbook: configure.yaml
