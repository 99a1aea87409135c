---
gateway_settings:
  node_id: gateway-{{ zapfs_cluster.name }}
  zone: "{{ zapfs_zone }}"
  data_dir: /var/lib/zapfs/metadata
  managers: "{{ zapfs_cluster.managers }}"
  s3_bind: "0.0.0.0:{{ zapfs_s3_port }}"
  advertise: "{{ zapfs_cluster.address }}:{{ zapfs_s3_port }}"
  ops_bind: "{{ zapfs_cluster.address }}:8085"
  trusted_proxies: "{{ zapfs_cluster.balancers }}"
# During a conversion the single database is listed first, because gateways accept it only in that position.
gateway_single_database: "{{ groups.zapfs_single | default([]) | map('extract', hostvars, ['zapfs_cluster', 'address']) }}"
gateway_installed_url: "@{{ (gateway_single_database + zapfs_cluster.database) | unique | join(':3306,') }}:3306/zapfs"
gateway_metadata_url: "{{ zapfs_metadata_url or 'mysql://zapfs:' ~ zapfs_database_password ~ gateway_installed_url }}"
gateway_migration_url: >-
  {{ zapfs_metadata_migration_url or zapfs_metadata_url or 'mysql://zapfs_migrate:' ~ zapfs_database_migration_password ~ gateway_installed_url }}
# The program that runs the schema migration.
gateway_release: /opt/zapfs/.venv
gateway_backup_settings: >-
  {{ {'database_backup_to': zapfs_database_backup_to, 'backup_access_key': zapfs_backup_access_key, 'backup_secret_key': zapfs_backup_secret_key}
  | dict2items | selectattr('value') | items2dict | combine(zapfs_backup_settings) }}
# Shell commands that move the database URL from standard input into a temporary file, so that no command line shows it.
gateway_read_url: |-
  set -e
  umask 077
  ZAPFS_METADATA_URL_FILE=$(mktemp --tmpdir=/run)
  trap 'rm "$ZAPFS_METADATA_URL_FILE"' EXIT
  export ZAPFS_METADATA_URL_FILE
  cat > "$ZAPFS_METADATA_URL_FILE"
# Only members have certificates from the cluster secret. A single database has none until it is converted.
gateway_verifies_members: >-
  {{ zapfs_gateway_settings.metadata_verify_members | default(zapfs_cluster.database | length > 1 and gateway_single_database | length == 0
  and 'metadata-verify-members' in gateway_help.stdout | default('')) }}
gateway_database_settings: "{{ {'metadata_verify_members': true} if gateway_verifies_members | bool else {} }}"
gateway_read_secrets: |-
  export ZAPFS_CLUSTER_SECRET_FILE=/etc/zapfs/credentials/cluster_secret
  if grep -qs . /etc/zapfs/credentials/cluster_secret_secondary; then
    export ZAPFS_CLUSTER_SECRET_SECONDARY_FILE=/etc/zapfs/credentials/cluster_secret_secondary
  fi
