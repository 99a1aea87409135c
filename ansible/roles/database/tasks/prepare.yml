---
# Installs everything that a member needs, without starting it. A single database on the host continues to serve.
- name: Find the unit in the active release
  ansible.builtin.command: test -e /opt/zapfs/.venv/share/zapfs/systemd/zapfs-database.service
  register: database_unit
  changed_when: false
  failed_when: false
  check_mode: false

- name: Fail if the release is too old
  ansible.builtin.fail:
    msg: "{{ inventory_hostname }}: a database member needs ZapFS 0.3.0 or later. Run upgrade.yml first"
  when: database_unit.rc != 0 and not ansible_check_mode

# The package would start this service when it is installed or upgraded.
- name: Mask the distribution's MariaDB service
  ansible.builtin.file:
    src: /dev/null
    path: /etc/systemd/system/mariadb.service
    state: link
  when: "'zapfs_single' not in group_names"

- name: Install MariaDB and Galera
  ansible.builtin.include_role:
    name: common
    tasks_from: packages
  vars:
    common_packages: [mariadb-server, galera-4, mariadb-backup, socat, openssl, iproute2]

- name: Configure the member
  ansible.builtin.include_role:
    name: service
  vars:
    service_name: database
    service_credentials:
      cluster_secret: "{{ zapfs_cluster_secret }}"
      database_password: "{{ zapfs_database_password }}"
      database_migration_password: "{{ zapfs_database_migration_password }}"
    service_settings: "{{ database_member_settings | combine(database_memory_setting, zapfs_database_settings) }}"
