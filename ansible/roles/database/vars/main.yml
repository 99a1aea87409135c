---
# In check mode a fresh host has no MariaDB.
database_known: "{{ not ansible_check_mode or common_found.rc == 0 }}"
database_replicated: "{{ zapfs_cluster.database | length > 1 }}"
# Exists on the host of a single database, until convert_database.yml has converted it.
database_single_settings: /etc/mysql/mariadb.conf.d/90-zapfs.cnf
database_single_dir: /var/lib/mysql
database_home: /var/lib/zapfs-database
database_member_settings:
  data_dir: "{{ database_home }}/member"
  database_dir: "{{ database_home }}/mysql"
  database_members: "{{ zapfs_cluster.database | map('regex_replace', '$', ':3306') }}"
  advertise: "{{ zapfs_cluster.address }}:3306"
  zone: "{{ zapfs_zone }}"
database_memory_setting: "{{ {'database_memory': zapfs_database_memory} if zapfs_database_memory else {} }}"
database_dir: "{{ zapfs_database_settings.database_dir | default(database_member_settings.database_dir) }}"
# `zapfs database` for root on a member.
database_admin:
  ZAPFS_CONFIG: /etc/zapfs/database.toml
  CREDENTIALS_DIRECTORY: /etc/zapfs/credentials
database_others_unsynced: >-
  {{ (database_state.stdout | from_json).members | rejectattr('name', 'eq', database_member_settings.advertise) | rejectattr('phase', 'eq', 'synced') }}
