---
# The files belong to the SSH user, because Ansible fetches root-owned files through memory.
backup_room: /var/tmp/zapfs-backup
# The admin command for root on a manager, as in the manager role.
backup_environment:
  ZAPFS_CONFIG: /etc/zapfs/manager.toml
  ZAPFS_IAM_MASTER_KEY_FILE: /etc/zapfs/credentials/iam_master_key
# Shell text for the first option of MariaDB's clients. On a single database it is empty, and root needs no password.
backup_client_file: /var/lib/zapfs-database/member/client.cnf
backup_client: $(test ! -e /etc/zapfs/database.toml || test ! -e {{ backup_client_file }} || echo --defaults-file={{ backup_client_file }})
backup_service: "{{ 'server' if 'servers' in group_names else 'metadata' }}"
backup_settings: "{{ zapfs_backup_settings | combine(zapfs_server_settings if 'servers' in group_names else zapfs_gateway_settings) }}"
backup_destination: "{{ backup_settings.server_backup_to | default('') }}"
# Each destination needs its own recovery file.
backup_recovery_file: >-
  {{ inventory_dir }}/recovery/{{ inventory_hostname if 'servers' in group_names else 'cluster' }}-{{ (backup_destination | hash('sha256'))[:8] }}.toml
# The modules of a release are inside its package zapfs.
backup_set_aside: >-
  python -c 'import sys, zapfs; sys.path.insert(0, str(zapfs.ROOT)); exec(sys.argv.pop(1))' {{ lookup('ansible.builtin.file', 'set_aside.py') | quote }}
