---
zapfs_vault: "{{ lookup('ansible.builtin.file', zapfs_secrets_file) | from_yaml if zapfs_secrets_file is exists else {} }}"
# The S3 addresses for clients.
zapfs_urls: "{{ (zapfs_entrances + zapfs_servers) | map('regex_replace', '^', 'https://' if zapfs_tls | bool else 'http://') }}"
zapfs_entrances: >-
  {{ ([zapfs_cluster.virtual_address] if zapfs_cluster.virtual_address else zapfs_cluster.balancers)
  | map('regex_replace', '$', ':' ~ zapfs_entrance_port) | map('regex_replace', ':(80|443)$', '')
  or zapfs_cluster.gateways | map(attribute='address') | map('regex_replace', '$', ':' ~ zapfs_s3_port) }}
zapfs_servers: "{{ zapfs_cluster.servers | map('regex_replace', '$', ':' ~ zapfs_s3_port) }}"
zapfs_entrance_port: "{{ zapfs_balancer_port or (443 if zapfs_tls | bool else 80) }}"
# Nodes with node_tls off and require cannot communicate, so a change passes through prefer (roles/node_tls). The setting
# is omitted while it is off, because releases before 0.3.0 reject it.
zapfs_node_settings: >-
  {{ {'node_tls': 'prefer'} if groups.zapfs_tls_changing | default([]) else {'node_tls': 'require'} if zapfs_node_tls | bool else {} }}
