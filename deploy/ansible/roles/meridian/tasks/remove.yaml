# Removes `meridian_leaving`, an entry of the list of nodes in `admin status`. A running node is drained first.
- name: Check the cluster's health before a drain
  when: meridian_leaving.alive and meridian_leaving.state == 'Active'
  ansible.builtin.import_tasks: wait_healthy.yaml

- name: Drain and remove the node
  delegate_to: localhost
  vars: {ansible_become: false}
  block:
    # Unlike `node remove` alone, this does not undo the drain when it takes more than five minutes.
    - name: Drain node {{ meridian_leaving.id }}
      when: meridian_leaving.alive and meridian_leaving.state == 'Active'
      ansible.builtin.command:
        argv: "{{ meridian_cluster_admin + ['node', 'drain', meridian_leaving.id | string] }}"
      changed_when: true

    - name: Remove node {{ meridian_leaving.id }}
      ansible.builtin.command:
        argv: "{{ meridian_cluster_admin + ['node', 'remove', meridian_leaving.id | string] }}"
      register: meridian_removed
      until: meridian_removed.rc == 0
      # An attempt waits up to five minutes for the drain.
      retries: "{{ meridian_timeout_s | int // 300 + 1 }}"
      delay: "{{ meridian_delay_s }}"
      changed_when: true
