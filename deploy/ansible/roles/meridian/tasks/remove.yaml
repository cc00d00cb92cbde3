# Removes `meridian_leaving`, an entry of the list of nodes in `admin status`.
- name: Check the cluster's health before a drain
  when: meridian_leaving.alive and meridian_leaving.state == 'Active'
  ansible.builtin.import_tasks: wait_healthy.yaml

- name: Drain and remove node {{ meridian_leaving.id }}
  delegate_to: localhost
  vars: {ansible_become: false}
  ansible.builtin.command:
    argv: "{{ meridian_cluster_admin + ['node', 'remove', meridian_leaving.id | string] }}"
  register: meridian_removed
  until: meridian_removed.rc == 0
  # An attempt drains a running node for up to five minutes. If the last one fails, the node remains a member.
  retries: "{{ meridian_timeout_s | int // 300 + 1 }}"
  delay: "{{ meridian_delay_s }}"
  changed_when: true
