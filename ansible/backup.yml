---
# Backs up each server and the cluster to zapfs_backup_to, and stores their recovery files in recovery/, next to the
# inventory. With or without that destination, it first copies the cluster's database, control state and secrets into a new
# directory under backups/. Clients are served throughout.
- name: Backup directory
  hosts: managers[0]
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Create the backup directory
      ansible.builtin.file:
        path: "{{ folder }}"
        state: directory
        mode: "0700"
      vars:
        folder: "{{ inventory_dir }}/backups/{{ '%Y-%m-%d-%H%M%S' | strftime }}"
      register: backup_made
      delegate_to: localhost
    - name: Copy the secrets file
      ansible.builtin.copy:
        src: "{{ inventory_dir }}/group_vars/zapfs_vault.yml"
        dest: "{{ backup_made.path }}/"
        mode: "0600"
        decrypt: false
      delegate_to: localhost

- name: Source of the database backup
  hosts: database
  gather_facts: false
  tasks:
    - name: Find a current database
      ansible.builtin.include_role:
        name: backup
        tasks_from: find_source

- name: Database
  hosts: "{{ groups.zapfs_current | default([]) | first | default([]) }}"
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Dump a consistent snapshot of the database
      ansible.builtin.include_role:
        name: backup
        tasks_from: fetch
      vars:
        backup_folder: "{{ hostvars[groups.managers[0]].backup_made.path }}"
        backup_file: database.sql.gz
        backup_command: mariadb-dump {{ backup_client }} --single-transaction --quick --hex-blob zapfs | gzip >

- name: Control state
  hosts: managers[0]
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Back up the control state, encrypted with the master key
      ansible.builtin.include_role:
        name: backup
        tasks_from: fetch
      vars:
        backup_folder: "{{ hostvars[groups.managers[0]].backup_made.path }}"
        backup_file: control.backup
        backup_command: /opt/zapfs/.venv/bin/zapfs admin backup
    - name: Show the backup location
      ansible.builtin.debug:
        msg: "The backup is in {{ backup_made.path }}. It has no object data. Store it in another location"

- name: Whole backup
  hosts: servers:gateways
  gather_facts: false
  tasks:
    - name: Make the backup and fetch its recovery file
      ansible.builtin.include_role:
        name: backup
        tasks_from: whole
      when: not backup_dump_only | default(false) and ('servers' in group_names or inventory_hostname == groups.gateways[0])
