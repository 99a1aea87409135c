---
- name: Count the tables
  ansible.builtin.command:
    argv: [mariadb, --batch, --skip-column-names, --execute, "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'zapfs'"]
  register: backup_tables
  changed_when: false

- name: Fill the database
  when: backup_tables.stdout == '0'
  block:
    - name: Copy the backup there
      ansible.builtin.copy:
        src: "{{ backup }}/database.sql.gz"
        dest: /var/tmp/zapfs-database.sql.gz
        mode: "0600"

    # All tables appear at once: a run that was cut off leaves none, and the next one begins anew.
    # The note makes the first gateway accept this older database, and pause garbage collection.
    - name: Read it
      ansible.builtin.shell:
        cmd: |
          set -e -o pipefail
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
