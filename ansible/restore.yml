---
# Restores a backup from zapfs_backup_to: onto fresh hosts, into an installation without objects, or after the loss of
# the database. It installs what is missing, and deletes nothing. If the original is lost, run promote.yml next.
#   -e recovery_file=FILE      a recovery file from backup.yml; docs/reference/ansible.md has the other options
#
# Without a recovery file, it restores a lost database and lost managers, on old or new hosts. A database and a control state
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
          else 'specify -e recovery_file=FILE, a directory from backup.yml with -e backup=FOLDER, or -e database_backup=latest' }}
      when: recovery_file is not defined and not restore_control.stat.exists and (backup is defined or database_backup is not defined)
    - name: Fail if the recovery file cannot be used
      ansible.builtin.fail:
        msg: recovery_file must be the absolute path of a file on this machine, and cannot be combined with backup or database_backup
      when: recovery_file is defined and (recovery_file is not abs or recovery_file is not file or backup is defined or database_backup is defined)

- name: Inventory and platforms
  ansible.builtin.import_playbook: check.yml
  vars:
    database_restoring: true

- name: Installation to restore
  hosts: servers:gateways
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Choose the installation
      ansible.builtin.include_role:
        name: backup
        tasks_from: choose
      when: recovery_file is defined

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

- name: Existing installation
  hosts: zapfs_restoring
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Find the service
      ansible.builtin.stat:
        path: /etc/systemd/system/zapfs-{{ 'server' if 'servers' in group_names else 'metadata' }}.service
      register: restore_unit
    - name: Inspect the installation
      ansible.builtin.include_role:
        name: backup
        tasks_from: inspect
      when: restore_unit.stat.exists

- name: Installation without objects
  hosts: zapfs_replaced
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Set it aside
      ansible.builtin.include_role:
        name: backup
        tasks_from: set_aside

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
    - name: Find the files of surviving nodes
      ansible.builtin.command: ls --directory /var/lib/zapfs/file/cluster /var/lib/zapfs/metadata/cluster
      register: restore_survivors
      changed_when: false
      failed_when: false
      when: recovery_file is defined
    - name: Fail if the control state is lost and has no backup
      ansible.builtin.fail:
        msg: >-
          {{ 'the managers are lost, but other nodes survive. Recover the managers first (docs/reference/recovery.md), or add -e set_aside=true'
          if recovery_file is defined else 'the managers are lost too, and a database backup does not contain the control state. Add -e backup=FOLDER' }}
      when:
        - recovery_file is not defined or restore_survivors.stdout | length > 0
        - backup is not defined and groups.managers | map('extract', hostvars, ['restore_log', 'stat', 'exists']) | select | length == 0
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

# With a recovery file, the remaining work is done by site.yml, whose roles restore before they start the service.

# Otherwise they would register in the new control state, which must be empty for the restore.
- name: Stop gateways and file hosts during the restore
  hosts: "{{ [] if recovery_file is defined else 'file_hosts:gateways' }}"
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
  hosts: "{{ [] if recovery_file is defined else 'managers:file_hosts:gateways:database:balancers' }}"
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: firewall

- name: Program
  hosts: "{{ [] if recovery_file is defined else 'managers:gateways:zapfs_members' }}"
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: common

- name: Database
  hosts: "{{ [] if recovery_file is defined else 'database' }}"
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
  hosts: "{{ [] if recovery_file is defined else 'managers' }}"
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

- name: Next step
  hosts: zapfs_restoring
  gather_facts: false
  tasks:
    - name: Show the next step
      ansible.builtin.debug:
        msg: >-
          The backup is restored. Check the data. Do not promote a drill, because it would delete data that the original
          needs. Only if the original is permanently lost or stopped, run promote.yml and backup.yml
