---
node_devices: "{{ zapfs_disks | map('regex_replace', '^(.*)$', '/disks/\\1/zapfs') + zapfs_devices }}"
node_options: [--name, "{{ inventory_hostname }}", --address, "{{ zapfs_cluster.address }}", --zone, "{{ zapfs_zone }}",
               --devices, "{{ node_devices | join(',') }}"]
node_facts: "{{ dict(groups.nodes | zip(groups.nodes | map('extract', hostvars, ['node_found', 'stdout_lines']))) }}"
node_directory: /var/lib/zapfs/node
node_credentials: "{{ node_directory }}/manager/secrets/root-credentials"
node_token_file: /run/zapfs-join-token
node_settings_file: /etc/zapfs/ansible.toml
node_settings: "{{ (node_tls_settings if node_has_certificate else {}) | combine(zapfs_shared_settings) }}"
node_tls_settings:
  tls_certificates: [/etc/zapfs/tls/certificate.pem]
  tls_keys: [/etc/zapfs/tls/key.pem]
node_lost: "{{ (lost | default('') | string).split(',') | map('trim') | select | list }}"
# A certificate that was published in another way, such as by certbot, stays.
node_has_certificate: "{{ zapfs_tls | bool and (zapfs_tls_certificate | length > 0 or node_issued.rc | default(0) == 0) }}"
node_downtime: "{{ ['--allow-downtime'] if node_plan.is_incomplete else [] }}"
