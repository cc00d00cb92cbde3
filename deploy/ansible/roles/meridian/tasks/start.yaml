# Configures and starts `meridian_service`, which is not running.
- name: Write the files
  ansible.builtin.import_tasks: write.yaml

- name: Enable and start the {{ meridian_service }}
  become: true
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    daemon_reload: true
    enabled: true
    state: "{{ 'restarted' if item is search('socket') else 'started' }}"
  loop: "{{ (['meridian-router.socket'] if meridian_service == 'router' else []) + [meridian_units[meridian_service]] }}"
