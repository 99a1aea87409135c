---
# All variables of the playbooks, with their defaults. Set them in the inventory. Unknown names are rejected.
# docs/reference/ansible.md lists those that nodes.yml uses.

# --- hosts
# IPv4 address on the cluster network. Defaults to ansible_host if that is an IPv4 address.
zapfs_address: ""
# Failure zone of a host, such as its rack. Copies are spread across zones.
zapfs_zone: default
# Disks of a file host, under names that you choose: {a: /dev/sdb, b: /dev/sdc}. Blank disks are formatted, and other
# disks are rejected.
zapfs_disks: {}
# An alternative to zapfs_disks: directories on file systems that you have mounted under /disks: [/disks/a/zapfs].
zapfs_devices: []
# Redundancy of new objects in the storage class STANDARD: a number of copies such as 3, or DATA+PARITY fragments such as
# 4+2 (docs/reference/cluster.md). If it is empty, the playbooks do not change the redundancy.
zapfs_redundancy: ""
# TLS for the traffic to file hosts. It is on in clusters that 0.3.0 or later created, and off in older ones.
zapfs_node_tls: "{{ zapfs_vault.zapfs_node_tls | default(false) }}"

# --- release
# Directory on the control node with the Debian packages of the release, such as the build/deb of `make deb`.
zapfs_packages: ""
# Used without zapfs_packages: a directory on the control node with the wheels of the release.
# `make wheelhouse` builds it.
zapfs_wheelhouse: "{{ playbook_dir }}/../build/wheelhouse"
# Python interpreter for the wheels on the hosts, 3.11 to 3.14. The wheelhouse must be built for the same
# minor version and CPU architecture.
zapfs_python: python3

# --- secrets
# The secrets file. The first run creates it, and encrypts it if you supply a vault password.
zapfs_secrets_file: "{{ inventory_dir }}/group_vars/zapfs_vault.yml"
zapfs_root_access_key: "{{ zapfs_vault.zapfs_root_access_key | default('') }}"
zapfs_root_secret_key: "{{ zapfs_vault.zapfs_root_secret_key | default('') }}"
zapfs_cluster_secret: "{{ zapfs_vault.zapfs_cluster_secret | default('') }}"
# A second cluster secret that nodes accept but do not use. rotate_secret.yml sets it temporarily.
zapfs_cluster_secret_secondary: "{{ zapfs_vault.zapfs_cluster_secret_next | default(zapfs_vault.zapfs_cluster_secret_previous) | default('') }}"
zapfs_iam_master_key: "{{ zapfs_vault.zapfs_iam_master_key | default('') }}"
# Bearer token with which Prometheus reads /metrics.
zapfs_metrics_token: "{{ zapfs_vault.zapfs_metrics_token | default('') }}"
zapfs_database_password: "{{ zapfs_vault.zapfs_database_password | default('') }}"
zapfs_database_migration_password: "{{ zapfs_vault.zapfs_database_migration_password | default('') }}"

# --- database
# An external MySQL, MariaDB or Vitess, instead of the group `database`: mysql://USER:PASSWORD@HOST:PORT/NAME. This is a secret.
zapfs_metadata_url: ""
# URL of the same database for a user that can alter tables. Defaults to zapfs_metadata_url.
zapfs_metadata_migration_url: ""
# InnoDB buffer pool size of the bundled database. Empty: a quarter of the memory on members, 1G on a single host.
zapfs_database_memory: ""
# How long the playbooks wait for database members to be synced. A new member copies the entire database.
zapfs_database_wait_minutes: 30

# --- backups (docs/reference/backup.md)
# Destination of scheduled backups of everything, including objects: the URL of a bucket on another S3 server, or a
# directory. A server's directory is under /disks. All gateways mount theirs under /var/lib/zapfs. Empty: no backups.
zapfs_backup_to: ""
# Copy no object data. Such a backup can replace a lost database, but not lost disks.
zapfs_backup_metadata_only: false
zapfs_backup_interval_s: 86400
# Destination of separate backups of a cluster's database (docs/reference/partial-backups.md). zapfs_backup_to includes the database.
zapfs_database_backup_to: ""
# Credentials for a destination that is a URL. The secret key is a secret.
zapfs_backup_access_key: ""
zapfs_backup_secret_key: ""

# --- settings of docs/reference/settings.md, for each role: {log_level: warning}
# Encrypt secret settings, such as oidc_client_secret, ldap_bind_password and backup_secret_key, with ansible-vault.
zapfs_manager_settings: {}
zapfs_file_settings: {}
zapfs_gateway_settings: {}
zapfs_server_settings: {}
# Applies only to a database with three or five members.
zapfs_database_settings: {}
# Only for nodes.yml, which uses none of the five above: the shared settings of docs/reference/nodes.md.
zapfs_shared_settings: {}

# --- buckets, users and policies (docs/reference/declared-state.md)
# A TOML file on the control node, which site.yml applies to the cluster and to each standalone server.
zapfs_declared_state: ""
# Files and directories on the control node that it refers to. They are copied next to it.
zapfs_declared_files: []
# The variables that its secret_key_env keys name: {APP_SECRET: ...}. Encrypt them with ansible-vault.
zapfs_declared_secrets: {}

# --- clients
# S3 port on gateways and standalone servers.
zapfs_s3_port: 8082
# S3 port on load balancers. 0 means 80, or 443 with TLS.
zapfs_balancer_port: 0
# An unused IPv4 address that keepalived assigns to one working load balancer: 10.0.0.100. It needs at least two load
# balancers on one layer 2 network.
zapfs_virtual_address: ""
# Network interface for the virtual address. Defaults to the interface that has the host's zapfs_address.
zapfs_virtual_interface: ""
# Serve S3 over TLS. The load balancers terminate it, or the gateways if there are none. A standalone server terminates
# it itself.
zapfs_tls: false
# PEM files on the control node: your certificate with its chain, and its key. Without them, the first run creates a
# certificate authority. Clients then need its certificate, zapfs_ca.pem, which is next to the secrets file.
zapfs_tls_certificate: ""
zapfs_tls_key: ""
# Names to add to generated certificates, besides the hosts' names and addresses: [s3.example.com, "*.s3.example.com"]
zapfs_tls_names: []

# --- firewall
# Restrict ZapFS's ports to the hosts that need them. Other ports, such as SSH, are not affected.
zapfs_firewall: true
# zapfs_clients lists the networks that can use S3. zapfs_admins lists the networks that can reach the admin API and
# metrics, in addition to the cluster's hosts.
zapfs_clients: [0.0.0.0/0, "::/0"]
zapfs_admins: []
