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
