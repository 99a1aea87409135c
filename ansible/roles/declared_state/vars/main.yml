---
# A standalone server is found through its settings. In a cluster, only gateways have the database.
declared_state_environment: >-
  {{ {'ZAPFS_CONFIG': '/etc/zapfs/server.toml'} if 'servers' in group_names else {'ZAPFS_ENDPOINT': 'http://' ~ zapfs_cluster.address ~ ':8085'} }}
declared_state_secrets: "{{ zapfs_declared_secrets | combine({'ZAPFS_ACCESS_KEY': zapfs_root_access_key, 'ZAPFS_SECRET_KEY': zapfs_root_secret_key}) }}"
declared_state_program: /opt/zapfs/.venv/bin/zapfs
