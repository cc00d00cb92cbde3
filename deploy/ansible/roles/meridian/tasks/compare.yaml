# Sets `meridian_pending`: for each service of the host, what installing the rendered files would change.
- name: Compare the rendered files with the host's
  become: true
  meridian_files:
    service: "{{ item }}"
    files: "{{ meridian_rendered_files }}"
    drop_in: "{{ meridian_drop_ins[item] }}"
  loop: "{{ meridian_services }}"
  check_mode: true
  diff: false
  changed_when: false
  register: meridian_compared

- name: Note the pending changes
  ansible.builtin.set_fact:
    meridian_pending: "{{ dict(meridian_services | zip(meridian_compared.results)) }}"
