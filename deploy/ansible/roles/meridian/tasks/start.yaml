# Configures and starts `meridian_service`, which is not running.
- name: Create the directories that the node writes to
  when: meridian_service == 'node'
  become: true
  # A directory that already has an owner, such as a shared archive, keeps it.
  ansible.builtin.shell:
    cmd: >-
      [ -d {{ item | quote }} ] && [ "$(stat -L -c %u {{ item | quote }})" != 0 ] ||
      { mkdir -p {{ item | quote }} && chown meridian: {{ item | quote }} && echo changed; }
  loop: "{{ meridian_writable_paths | default([]) }}"
  register: meridian_directory
  changed_when: meridian_directory.stdout == 'changed'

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
