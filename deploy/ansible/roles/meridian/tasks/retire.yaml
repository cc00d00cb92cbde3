# The inventory lists a removed host permanently. It may be dead, belong to another cluster by now, or be back in the
# topology under another address. In these cases it is left alone.
- name: Inspect the removed host
  meridian_host:
  register: meridian_host

- name: Stop the removed service
  when:
    - meridian_host.version | default(none) is not none
    - meridian_host.machine not in groups[meridian_role] | map('extract', hostvars, ['meridian_host', 'machine'])
  vars:
    meridian_role: "{{ 'meridian_nodes' if 'meridian_removed_nodes' in group_names else 'meridian_routers' }}"
  block:
    - name: Compare the host's cluster secret
      ansible.builtin.stat:
        path: /etc/meridian/cluster.secret
        checksum_algorithm: sha256
      register: meridian_secret
      no_log: true

    - name: Stop and disable the units
      when: meridian_secret.stat.checksum | default('none') == (inventory_dir ~ '/secrets/cluster.secret') | meridian_file_digest
      ansible.builtin.systemd_service:
        name: "{{ item }}"
        enabled: false
        state: stopped
      loop: "{{ ['meridian.service'] if meridian_role == 'meridian_nodes' else ['meridian-router.socket', 'meridian-router.service'] }}"

    - name: Look for the drill's timer
      ansible.builtin.stat:
        path: /etc/systemd/system/timers.target.wants/meridian-drill.timer
      register: meridian_timer

    - name: Disable the drill's timer on a host that has no role left
      when:
        - meridian_timer.stat.exists | default(false)
        - meridian_secret.stat.checksum | default('none') == (inventory_dir ~ '/secrets/cluster.secret') | meridian_file_digest
        - meridian_host.machine not in (groups.meridian_nodes + groups.meridian_routers) | map('extract', hostvars, ['meridian_host', 'machine'])
      ansible.builtin.systemd_service:
        name: meridian-drill.timer
        enabled: false
        state: stopped
