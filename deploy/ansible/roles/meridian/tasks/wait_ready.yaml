- name: Wait for the readiness of the {{ meridian_service }}
  when: not ansible_check_mode
  delegate_to: localhost
  vars: {ansible_become: false}
  ansible.builtin.uri:
    url: "{{ meridian_admin_url if meridian_service == 'node' else meridian_router_admin_url }}/health/ready"
    ca_path: "{{ omit if meridian_tls == 'off' else inventory_dir ~ '/secrets/ca.crt' }}"
    use_proxy: false
    return_content: true
    timeout: 5
  register: meridian_ready
  until: meridian_ready.status == 200
  retries: "{{ meridian_retries }}"
  delay: "{{ meridian_delay_s }}"
