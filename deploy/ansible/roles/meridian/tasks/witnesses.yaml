# Gives the witnesses of the topology their role.
- name: Declare the witnesses
  when: not ansible_check_mode
  run_once: true
  delegate_to: localhost
  vars: {ansible_become: false}
  ansible.builtin.command:
    argv: "{{ meridian_cluster_admin + ['region', 'set-role', item, 'witness', '--output', 'json'] }}"
  loop: >-
    {{ groups.meridian_nodes | map('extract', hostvars) | selectattr('meridian_witness')
       | map(attribute='meridian_region') | unique | list }}
  register: meridian_role
  until: meridian_role.rc == 0
  retries: "{{ meridian_retries }}"
  delay: "{{ meridian_delay_s }}"
  changed_when: meridian_role.rc == 0 and (meridian_role.stdout | from_json).changed
