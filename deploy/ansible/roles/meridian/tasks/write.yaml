- name: Validate and install the files of the {{ meridian_service }}
  become: true
  meridian_files:
    service: "{{ meridian_service }}"
    files: "{{ meridian_rendered_files }}"
    drop_in: "{{ meridian_drop_ins[meridian_service] }}"
    only_certificates: "{{ meridian_only_certificates | default(false) }}"
  register: meridian_written

- name: Reload the certificates of the {{ meridian_service }}
  when: meridian_written.has_new_certificates and meridian_written.is_running
  become: true
  ansible.builtin.systemd_service:
    name: "{{ meridian_units[meridian_service] }}"
    state: reloaded
