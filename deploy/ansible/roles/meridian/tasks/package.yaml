- name: Copy the package
  become: true
  ansible.builtin.copy:
    src: "{{ meridian_package_path }}"
    dest: /var/cache/meridian/
    mode: "0644"
  diff: false

- name: Install the package
  become: true
  ansible.builtin.script:
    cmd: >-
      install-package.sh {{ ('/var/cache/meridian/' ~ meridian_package_path | basename) | quote }}
      {{ meridian_cluster.feature_level }}
    executable: /bin/sh
  changed_when: true
