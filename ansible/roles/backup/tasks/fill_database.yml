---
- name: Count the tables
  ansible.builtin.shell:
    cmd: mariadb {{ backup_client }} --batch --skip-column-names --execute "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'zapfs'"
  register: backup_tables
  changed_when: false

- name: Restore the database
  when: backup_tables.stdout == '0'
  block:
    - name: Copy the backup to the host
      ansible.builtin.copy:
        src: "{{ backup }}/database.sql.gz"
        dest: /var/tmp/zapfs-database.sql.gz
        mode: "0600"

    # All tables appear atomically. An interrupted run leaves none, and the next run starts over.
    # The note makes the first gateway accept this older database, and pause garbage collection.
    - name: Load the dump
      ansible.builtin.shell:
        cmd: |
          set -e -o pipefail
          mariadb() { command mariadb {{ backup_client }} "$@"; }
          mariadb --execute "CREATE DATABASE IF NOT EXISTS zapfs; CREATE OR REPLACE DATABASE zapfs_restored"
          gunzip --stdout /var/tmp/zapfs-database.sql.gz | mariadb zapfs_restored
          mariadb --execute "REPLACE INTO zapfs_restored.note (name, document) VALUES ('cluster/accept-database', '')"
          moves=$(mariadb --batch --skip-column-names --execute "
              SELECT GROUP_CONCAT('zapfs_restored.', table_name, ' TO zapfs.', table_name)
              FROM information_schema.tables WHERE table_schema = 'zapfs_restored'")
          mariadb --execute "RENAME TABLE $moves; DROP DATABASE zapfs_restored"
        executable: /bin/bash
      changed_when: true
  always:
    - name: Remove the copy
      ansible.builtin.file:
        path: /var/tmp/zapfs-database.sql.gz
        state: absent
