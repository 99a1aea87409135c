---
firewall_files:
  zapfs-firewall.nft: /etc/zapfs-firewall.nft
  zapfs-firewall.service: /etc/systemd/system/zapfs-firewall.service
# Ports, and the networks that may reach them.
firewall_rules: >-
  {{ firewall_always + (firewall_database if 'database' in group_names else [])
  + (firewall_member if 'database' in group_names and firewall_members else [])
  + (firewall_node if zapfs_cluster.has_nodes else [])
  + (firewall_balancer if 'balancers' in group_names else []) }}
firewall_always:
  # Managers' control and Raft, blobs.
  - [[8050, 8051, 8081], "{{ zapfs_cluster.nodes }}"]
  # Admin API, health and metrics.
  - [[8060, 8085, 8086], "{{ zapfs_cluster.nodes + zapfs_cluster.balancers + zapfs_admins }}"]
  # Gateways behind load balancers accept connections only from those and from the managers' console.
  - [["{{ zapfs_s3_port }}"], "{{ zapfs_cluster.balancers + zapfs_cluster.nodes if firewall_behind_balancers else firewall_s3_clients }}"]
firewall_behind_balancers: "{{ zapfs_cluster.balancers | length > 0 and ('gateways' in group_names or zapfs_cluster.has_nodes) }}"
firewall_s3_clients: "{{ zapfs_clients + (zapfs_cluster.nodes if zapfs_cluster.has_nodes else []) }}"
firewall_node:
  # The database.
  - [[8306, 8307, 8308, 8309, 8310], "{{ zapfs_cluster.nodes }}"]
  # The console on the load balancers.
  - [[8443], "{{ zapfs_admins }}"]
firewall_database:
  - [[3306], "{{ zapfs_cluster.gateways | map(attribute='address') + firewall_members }}"]
firewall_members: "{{ zapfs_cluster.database if zapfs_cluster.database | length > 1 else [] }}"
# Replication, state transfers and the supervisors.
firewall_member:
  - [[3307, 3308, 3309, 3310], "{{ firewall_members }}"]
firewall_balancer:
  - [["{{ zapfs_entrance_port }}"], "{{ zapfs_clients }}"]
