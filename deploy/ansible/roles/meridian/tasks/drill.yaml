# Schedules the drill on `meridian_drill_host`, and on no other host. The unit also reads cluster.secret and ca.crt,
# which every node and router has.
- name: Check the settings of the drill
  run_once: true
  ansible.builtin.assert:
    that:
      - meridian_drill_host in ansible_play_hosts_all
      - not meridian_drill_enabled | bool or not meridian_access_keys or meridian_drill_key_path is file
    fail_msg: >-
      meridian_drill_host must be the inventory name of a node or router. If the cluster requires access keys,
      {{ meridian_drill_key_path }} must contain the output of `meridian admin key add USER --output json`.
    quiet: true

- name: Schedule the drill
  when: meridian_is_drill_host
  become: true
  block:
    - name: Install the cluster file
      ansible.builtin.copy:
        src: "{{ inventory_dir }}/cluster.json"
        dest: /etc/meridian/cluster.json
        mode: "0644"

    - name: Install the drill's options and access key
      vars:
        meridian_key: "{{ lookup('ansible.builtin.file', meridian_drill_key_path) | from_json }}"
        meridian_stop_condition: "{{ ['--abort-unless', meridian_drill_abort_unless | quote] if meridian_drill_abort_unless else [] }}"
      ansible.builtin.copy:
        content: |
          # Written by the Meridian playbooks.
          DRILL={{ ([meridian_drill] + meridian_stop_condition) | join(' ') | to_json(ensure_ascii=false) }}
          {% if meridian_access_keys %}
          AWS_ACCESS_KEY_ID={{ meridian_key.access_key_id }}
          AWS_SECRET_ACCESS_KEY={{ meridian_key.secret_access_key }}
          {% endif %}
        dest: /etc/meridian/drill.env
        mode: "0600"
      no_log: true

    - name: Create the directory of the timer's settings
      ansible.builtin.file:
        path: /etc/systemd/system/meridian-drill.timer.d
        state: directory
        mode: "0755"

    - name: Set the time of the drill
      ansible.builtin.copy:
        content: |
          # Written by the Meridian playbooks.
          [Timer]
          OnCalendar=
          OnCalendar={{ meridian_drill_calendar }}
        dest: /etc/systemd/system/meridian-drill.timer.d/schedule.conf
        mode: "0644"
      register: meridian_calendar

    # A running timer would start the drill at once if the new time has passed since the timer last elapsed.
    - name: Stop the timer while its time changes  # noqa: no-handler
      when: meridian_calendar is changed and not ansible_check_mode
      ansible.builtin.systemd_service:
        name: meridian-drill.timer
        state: stopped

    - name: Enable the timer
      when: not ansible_check_mode
      ansible.builtin.systemd_service:
        name: meridian-drill.timer
        daemon_reload: true
        enabled: true
        state: started

- name: Remove the schedule from the other hosts
  when: not meridian_is_drill_host
  block:
    - name: Look for the drill's timer
      ansible.builtin.stat:
        path: /etc/systemd/system/timers.target.wants/meridian-drill.timer
      register: meridian_timer

    - name: Disable the drill's timer
      when: meridian_timer.stat.exists
      become: true
      ansible.builtin.systemd_service:
        name: meridian-drill.timer
        enabled: false
        state: stopped
