# Sets `meridian_host` and `meridian_cluster`, and changes nothing.
- name: Inspect the host
  become: true
  meridian_host:
    node_id: "{{ meridian_node_id | default(omit) }}"
    data_dir: "{{ meridian_data_dir | default(omit) }}"
    free_bytes_min: "{{ meridian_free_bytes_min }}"
    directories: "{{ [meridian_archive_dir] if meridian_archive_dir is defined else [] }}"
    peers: "{{ meridian_peers.split() }}"
  register: meridian_host

- name: Summarize the hosts
  run_once: true
  vars:
    meridian_hosts: "{{ ansible_play_hosts | map('extract', hostvars, 'meridian_host') | list }}"
  ansible.builtin.set_fact:
    meridian_cluster:
      ids: "{{ meridian_hosts | map(attribute='cluster_id') | select | unique | list }}"
      recorded_id: "{{ lookup('ansible.builtin.file', meridian_cluster_id_file) if meridian_cluster_id_file is file else '' }}"
      members: "{{ ansible_play_hosts | zip(meridian_hosts) | selectattr('1.cluster_id') | map('first') | list }}"
      feature_level: "{{ meridian_hosts | map(attribute='feature_level') | max }}"
      versions: "{{ meridian_hosts | map(attribute='version') | select | unique | list }}"
      inspected_ms: "{{ (now().timestamp() * 1000) | int }}"
