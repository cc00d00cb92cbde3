- name: Wait until the cluster is healthy
  when: meridian_require_health | bool and not ansible_check_mode
  run_once: true
  delegate_to: localhost
  vars:
    ansible_become: false
    meridian_router_urls: "{{ groups.meridian_routers | map('extract', hostvars, 'meridian_router_admin_url') | list }}"
  ansible.builtin.command:
    argv: "{{ meridian_cluster_admin + ['status', '--check'] + ['--router'] | product(meridian_router_urls) | flatten }}"
  register: meridian_health
  until: meridian_health.rc == 0
  retries: "{{ meridian_retries }}"
  delay: "{{ meridian_delay_s }}"
  changed_when: false
