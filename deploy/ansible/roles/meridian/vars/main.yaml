# Values that are derived from the inventory and from `meridian_host`, the result of inspecting each host.

meridian_is_node: "{{ 'meridian_nodes' in group_names }}"
meridian_is_router: "{{ 'meridian_routers' in group_names }}"
meridian_services: "{{ (['node'] if meridian_is_node else []) + (['router'] if meridian_is_router else []) }}"
meridian_units: {node: meridian.service, router: meridian-router.service}
meridian_clock_skew_ms_max: 250
meridian_delay_s: 2
meridian_retries: "{{ meridian_timeout_s | int // meridian_delay_s }}"
meridian_cluster_id_file: "{{ inventory_dir }}/cluster.id"
# A relative path starts at the directory in which `ansible-playbook` was run.
meridian_package_path: "{{ meridian_package | expanduser | realpath }}"
meridian_package_digest: "{{ meridian_package_path | meridian_file_digest }}"
meridian_drill_key_path: "{{ meridian_drill_key_file | expanduser | realpath }}"
meridian_is_drill_host: "{{ meridian_drill_enabled | bool and inventory_hostname == meridian_drill_host }}"

meridian_admin: >-
  {{ [meridian_program, 'admin', '--cluster-secret-file', inventory_dir ~ '/secrets/cluster.secret']
     + ([] if meridian_tls == 'off' else ['--ca', inventory_dir ~ '/secrets/ca.crt']) }}
meridian_cluster_admin: "{{ meridian_admin + ['--cluster', inventory_dir ~ '/cluster.json'] }}"

# A node must reach the peer port of every node, and a router their client and admin ports.
meridian_peers: >-
  {% for name in groups.meridian_nodes %}
  {% set ports = hostvars[name].meridian_node_ports %}
  {% for port in (ports[2:] if meridian_is_node else ports[:2]) %}
  {{ hostvars[name].meridian_address }}:{{ port }}
  {% endfor %}
  {% endfor %}

meridian_rendered_files: "{{ (inventory_dir ~ '/hosts/' ~ inventory_hostname) | meridian_directory_files }}"

# The directory of a vault is neither created nor required, because its mount may be missing.
meridian_required_paths: >-
  {{ meridian_writable_paths | default([]) | reject('in', meridian_vault_paths | default([])) | list }}
# The node also starts without its archive directory.
meridian_awaited_paths: >-
  {{ meridian_required_paths | reject('eq', meridian_archive_dir | default('')) | list }}

meridian_drop_ins:
  node: |
    # Written by the Meridian playbooks.
    [Unit]
    RequiresMountsFor={{ ([meridian_data_dir | default('')] + meridian_awaited_paths)
      | unique | map('to_json') | join(' ') }}
    [Service]
    {% for path in meridian_awaited_paths %}
    ReadWritePaths={{ path | to_json }}
    {% endfor %}
    {% for path in meridian_writable_paths | default([]) | reject('in', meridian_awaited_paths) %}
    ReadWritePaths={{ ('-' ~ path) | to_json }}
    {% endfor %}
  router: |
    # Written by the Meridian playbooks.
    [Socket]
    # At boot, the socket is opened before the host has its addresses.
    FreeBind=yes
    ListenStream=
    ListenStream={{ meridian_router_listen | default('') }}

# The nodes that have left the topology but are still members, according to `meridian_status`.
meridian_leaving_nodes: >-
  {{ (meridian_status.stdout | from_json).nodes | rejectattr('state', 'eq', 'Removed')
     | selectattr('id', 'in', groups.meridian_removed_nodes | map('extract', hostvars, 'meridian_node_id') | list) | list }}
