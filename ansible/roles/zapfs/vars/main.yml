---
zapfs_vault: "{{ lookup('ansible.builtin.file', zapfs_secrets_file) | from_yaml if zapfs_secrets_file is exists else {} }}"
# The S3 addresses for clients.
zapfs_urls: "{{ (zapfs_entrances + zapfs_servers) | map('regex_replace', '^', 'https://' if zapfs_tls | bool else 'http://') }}"
zapfs_entrances: >-
  {{ ([zapfs_cluster.virtual_address] if zapfs_cluster.virtual_address else zapfs_cluster.balancers)
  | map('regex_replace', '$', ':' ~ zapfs_entrance_port) | map('regex_replace', ':(80|443)$', '')
  or zapfs_cluster.gateways | map(attribute='address') | map('regex_replace', '$', ':' ~ zapfs_s3_port) }}
zapfs_servers: "{{ zapfs_cluster.servers | map('regex_replace', '$', ':' ~ zapfs_s3_port) }}"
# How to open the console of the first manager or, without one, of the first standalone server.
zapfs_console: >-
  {{ zapfs_console_url | regex_replace('/$', '') ~ '/console/' if zapfs_console_url
  else 'http://127.0.0.1:8060/ while this runs: ssh -L 8060:' ~ zapfs_console_bind ~ ' ' ~ zapfs_console_login }}
zapfs_console_in_cluster: "{{ groups.managers | default([]) | length > 0 }}"
zapfs_console_host: "{{ (groups.managers | default([]) + groups.servers | default([])) | first }}"
zapfs_console_url: >-
  {{ (hostvars[zapfs_console_host]['zapfs_manager_settings' if zapfs_console_in_cluster else 'zapfs_server_settings']
  | default({})).public_console_url | default('') }}
zapfs_console_bind: "{{ zapfs_cluster.managers[0].partition(':')[0] if zapfs_console_in_cluster else '127.0.0.1' }}:8060"
zapfs_console_login: >-
  {{ [hostvars[zapfs_console_host].ansible_user | default(''), hostvars[zapfs_console_host].ansible_host | default(zapfs_console_host)]
  | select | join('@') }}
zapfs_entrance_port: "{{ zapfs_balancer_port or (443 if zapfs_tls | bool else 80) }}"
# Nodes with node_tls off and require cannot communicate, so a change passes through prefer (roles/node_tls). The setting
# is omitted while it is off, because releases before 0.3.0 reject it.
zapfs_node_settings: >-
  {{ {'node_tls': 'prefer'} if groups.zapfs_tls_changing | default([]) else {'node_tls': 'require'} if zapfs_node_tls | bool else {} }}
# The settings of scheduled backups. Unset ones are omitted, because earlier releases reject some of them.
zapfs_backup_settings: >-
  {{ {'server_backup_to': zapfs_backup_to, 'server_backup_metadata_only': zapfs_backup_metadata_only | bool,
  'server_backup_interval_s': zapfs_backup_interval_s | int, 'backup_access_key': zapfs_backup_access_key, 'backup_secret_key': zapfs_backup_secret_key}
  | dict2items | selectattr('value') | items2dict if zapfs_backup_to else {} }}
