---
# Restores a lost database and lost managers. The inventory can list old or new hosts. A database and a control state
# that are in use are not changed. Specify one or both of:
#   -e backup=FOLDER           a directory from backup.yml
#   -e database_backup=latest  a scheduled database backup (latest, or its name), instead of the database in FOLDER
- name: Inventory and backup
  hosts: localhost
  connection: local
  gather_facts: false
  roles:
    - role: zapfs
  tasks:
    - name: Inspect the backup directory
      ansible.builtin.stat:
        path: "{{ backup | default('') }}/control.backup"
      register: restore_control
    - name: Fail if the directory contains no backup
      ansible.builtin.fail:
        msg: >-
          {{ backup ~ ' has no control.backup' if backup is defined
          else 'specify a directory from backup.yml with -e backup=FOLDER, or a scheduled backup with -e database_backup=latest' }}
      when: not restore_control.stat.exists and (backup is defined or database_backup is not defined)

- name: Inventory and platforms
  ansible.builtin.import_playbook: check.yml
  vars:
    database_restoring: true

- name: Secrets
  hosts: managers[0]
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Restore the secrets file if it is missing
      ansible.builtin.copy:
        src: "{{ backup }}/zapfs_vault.yml"
        dest: "{{ inventory_dir }}/group_vars/"
        mode: "0600"
        decrypt: false
        force: false
      delegate_to: localhost
      when: backup is defined

- name: Requirements of the restore
  hosts: managers:file_hosts:gateways:database
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: zapfs
  tasks:
    - name: Find initialized managers
      ansible.builtin.stat:
        path: /var/lib/zapfs/raft
      register: restore_log
    - name: Fail if the control state is lost and has no backup
      ansible.builtin.fail:
        msg: the managers are lost too, and a database backup does not contain the control state. Add -e backup=FOLDER
      when: backup is not defined and groups.managers | map('extract', hostvars, ['restore_log', 'stat', 'exists']) | select | length == 0
    - name: Fail if there are no scheduled backups
      ansible.builtin.fail:
        msg: database_backup needs zapfs_database_backup_to in the inventory, at least for the first gateway
      when:
        - database_backup is defined and inventory_hostname == groups.gateways[0]
        - not (zapfs_database_backup_to or 'database_backup_to' in zapfs_gateway_settings)
    - name: Check the secrets
      ansible.builtin.include_role:
        name: zapfs
        tasks_from: secrets

# Otherwise they would register in the new control state, which must be empty for the restore.
- name: Stop gateways and file hosts during the restore
  hosts: file_hosts:gateways
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Find the gateway and file host services
      ansible.builtin.find:
        paths: /etc/systemd/system
        patterns: zapfs-metadata.service,zapfs-file.service
      register: restore_units
    - name: Stop the services
      ansible.builtin.systemd_service:
        name: "{{ item.path | basename }}"
        state: stopped
      loop: "{{ restore_units.files }}"
      loop_control:
        label: "{{ item.path | basename }}"

- name: Firewall
  hosts: managers:file_hosts:gateways:database:balancers
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: firewall

- name: Program
  hosts: managers:gateways:zapfs_members
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: common

- name: Database
  hosts: database
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: database
  tasks:
    - name: Restore the database if it is empty
      ansible.builtin.include_role:
        name: backup
        tasks_from: fill_database
      when: inventory_hostname == groups.database[0] and database_backup is not defined

- name: Scheduled database backup
  hosts: gateways[0]
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Restore the database if it is empty
      ansible.builtin.include_role:
        name: gateway
        tasks_from: restore_database
        public: true # the role service needs the variables of the role tls
      when: database_backup is defined

- name: Managers
  hosts: managers
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: manager

- name: Control state
  hosts: managers[0]
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Restore the control state if it is empty
      ansible.builtin.include_role:
        name: backup
        tasks_from: restore_control
      when: backup is defined

- name: All other services
  ansible.builtin.import_playbook: site.yml
  vars:
    database_restoring: true
