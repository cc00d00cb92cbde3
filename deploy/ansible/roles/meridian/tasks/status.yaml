- name: Read the cluster's members
  run_once: true
  delegate_to: localhost
  vars: {ansible_become: false}
  ansible.builtin.command:
    argv: "{{ meridian_cluster_admin + ['status', '--output', 'json'] }}"
  register: meridian_status
  # A node that has not joined yet knows no members.
  until: meridian_status.rc == 0 and (meridian_status.stdout | from_json).nodes | length > 0
  retries: "{{ meridian_retries }}"
  delay: "{{ meridian_delay_s }}"
  check_mode: false
  changed_when: false
