---
# The distribution's MariaDB service, for an inventory with one database host.
- name: Install MariaDB
  ansible.builtin.include_role:
    name: common
    tasks_from: packages
  vars:
    common_packages: [mariadb-server]

- name: Write the MariaDB configuration
  ansible.builtin.template:
    src: zapfs.cnf
    dest: "{{ database_single_settings }}"
    mode: "0644"
  register: database_settings
  when: database_known

- name: Restart MariaDB if its configuration changed
  ansible.builtin.systemd_service:
    name: mariadb
    state: restarted
  when: database_settings is changed and database_known

- name: Start MariaDB
  ansible.builtin.systemd_service:
    name: mariadb
    state: started
    enabled: true
  when: database_known

# Statements are read from standard input, because all users see command lines.
- name: Check the database users
  ansible.builtin.command:
    cmd: mariadb --batch --skip-column-names
    stdin: "{{ lookup('ansible.builtin.template', 'users.sql') }}"
  register: database_users
  changed_when: false
  check_mode: false
  no_log: true
  when: database_known and database_settings is not changed

- name: Create the database and its users
  ansible.builtin.command:
    cmd: mariadb
    stdin: "{{ lookup('ansible.builtin.template', 'create.sql') }}"
  changed_when: true
  no_log: true
  when: database_known and database_users.stdout | default('') | trim != '2'
