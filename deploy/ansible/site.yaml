# Makes the hosts match the rendered topology. It neither changes an installed version nor removes a node.
- name: Install Meridian and form the cluster
  ansible.builtin.import_playbook: bootstrap.yaml

- name: Apply changed files
  ansible.builtin.import_playbook: configure.yaml
