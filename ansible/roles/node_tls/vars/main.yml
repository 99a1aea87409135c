---
node_tls_files: "{{ (['/etc/zapfs/metadata.toml'] if 'gateways' in group_names else []) + (['/etc/zapfs/file.toml'] if 'file_hosts' in group_names else []) }}"
