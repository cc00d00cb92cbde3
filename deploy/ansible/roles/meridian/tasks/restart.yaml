# Restarts `meridian_unit`, a unit of `meridian_service`. The caller has checked that the cluster is healthy.
- name: Restart the {{ meridian_service }}
  become: true
  ansible.builtin.systemd_service:
    name: "{{ meridian_unit }}"
    daemon_reload: true
    state: restarted

- name: Wait until it is ready
  ansible.builtin.import_tasks: wait_ready.yaml
