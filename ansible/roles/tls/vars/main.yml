---
# Load balancers terminate TLS for the gateways behind them. Nodes get the certificate from `zapfs node configure`.
tls_here: "{{ zapfs_tls | bool and not zapfs_cluster.has_nodes and ('servers' in group_names or zapfs_cluster.balancers | length == 0) }}"
tls_settings: "{{ tls_files if tls_here else {} }}"
tls_files:
  tls_certificates: [/etc/zapfs/tls/certificate.pem]
  tls_keys: [/etc/zapfs/tls/key.pem]
  tls_listeners: [s3]
tls_certificate: "{{ lookup('ansible.builtin.file', zapfs_tls_certificate) if zapfs_tls_certificate else zapfs_vault.zapfs_made_certificate | default }}\n"
tls_key: "{{ lookup('ansible.builtin.file', zapfs_tls_key) if zapfs_tls_certificate else zapfs_vault.zapfs_made_key | default }}\n"
