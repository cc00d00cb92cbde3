# Brings the files of `meridian_service` on one host up to date, and restarts it.
- name: Check the cluster's health before a restart
  ansible.builtin.import_tasks: wait_healthy.yaml

- name: Write the files
  ansible.builtin.import_tasks: write.yaml

- name: Restart the service
  when: meridian_written.restart | length > 0
  vars:
    meridian_unit: "{{ meridian_written.restart[0] }}"
  ansible.builtin.import_tasks: restart.yaml
