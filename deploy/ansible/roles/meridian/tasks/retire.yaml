# The inventory lists a removed host permanently, and its address may since have passed to another cluster. The
# service is therefore stopped only if the host still has this cluster's secret. Dead hosts are skipped.
- name: Compare the host's cluster secret
  ansible.builtin.stat:
    path: /etc/meridian/cluster.secret
    checksum_algorithm: sha256
  register: meridian_secret
  no_log: true

- name: Stop and disable the removed service
  when: meridian_secret.stat.checksum | default('none') == (inventory_dir ~ '/secrets/cluster.secret') | meridian_file_digest
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    enabled: false
    state: stopped
  loop: >-
    {{ ['meridian.service'] if 'meridian_removed_nodes' in group_names
       else ['meridian-router.socket', 'meridian-router.service'] }}
