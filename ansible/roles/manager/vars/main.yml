---
manager_settings:
  node_id: manager-{{ zapfs_cluster.name }}
  zone: "{{ zapfs_zone }}"
  data_dir: /var/lib/zapfs/manager
  raft_dir: /var/lib/zapfs/raft
  grpc_bind: "{{ zapfs_cluster.address }}:8050"
  raft_bind: "{{ zapfs_cluster.address }}:8051"
  admin_bind: "{{ zapfs_cluster.address }}:8060"
  # The address for shared links in the console.
  public_s3_url: "{{ zapfs_urls | first }}"
# Hosts whose manager belongs to the cluster already.
manager_members: "{{ manager_logs.results | selectattr('rc', 'eq', 0) | map(attribute='manager_host') }}"
manager_joined: "{{ zapfs_cluster.managers[groups.managers.index((manager_members + groups.managers) | first)] }}"
# The admin command for root on a manager. It needs no secret, because it reads the root key from the manager's data.
manager_admin:
  ZAPFS_CONFIG: /etc/zapfs/manager.toml
  ZAPFS_IAM_MASTER_KEY_FILE: /etc/zapfs/credentials/iam_master_key
# How long playbooks wait for copies and fragments that are missing.
manager_heal_minutes: 60
# The host or device number that replace.yml removes (manager_lost).
manager_lost_name: "{{ manager_lost | string | lower | regex_replace('[^a-z0-9]+', '-') }}"
manager_lost_devices: "{{ manager_lost_own or manager_lost_numbers | select('eq', manager_lost | string) }}"
manager_lost_own: "{{ manager_devices_all | selectattr('node_id', 'eq', 'file-' ~ manager_lost_name) | map(attribute='number') | map('string') }}"
manager_lost_numbers: "{{ manager_devices_all | map(attribute='number') | map('string') }}"
manager_devices_all: "{{ (manager_devices.stdout | from_json).devices }}"
manager_redundancy: "{{ (zapfs_redundancy or '') | string | replace(' ', '') }}"
# The services of this host, as `zapfs admin cluster ok-to-stop` names them.
manager_node_names:
  manager: manager-{{ zapfs_cluster.name }}
  file: file-{{ zapfs_cluster.name }}
  metadata: gateway-{{ zapfs_cluster.name }}
  database: "{{ zapfs_cluster.address }}:3306"
manager_stop_unchecked: NoSuchPath|NoSuchEntity|unknown command|invalid choice
