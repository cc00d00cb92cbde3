- name: Check that the package exists
  when: meridian_package | length > 0 or not meridian_host.version
  ansible.builtin.assert:
    that: meridian_package_path is file
    fail_msg: >-
      {{ meridian_package_path ~ ' is not a file.' if meridian_package else 'Meridian is not installed on this host.' }}
      Name a .deb or a tarball on the administration machine with -e meridian_package=FILE.
    quiet: true

- name: Check that the package is the installed one
  when: meridian_package | length > 0 and meridian_host.package is not none
  ansible.builtin.assert:
    that: meridian_host.package == meridian_package_digest
    fail_msg: This host has another package than {{ meridian_package }}. Use upgrade.yaml to change it.
    quiet: true
