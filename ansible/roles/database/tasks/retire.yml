---
# Stops the member on a host that is no longer in the group database. Its data is kept.
- name: Find a former database member
  ansible.builtin.stat:
    path: /etc/zapfs/database.toml
  register: database_former

- name: Stop the former member
  ansible.builtin.systemd_service:
    name: zapfs-database
    state: stopped
    enabled: false
  when: database_former.stat.exists

- name: Remove the former member's unit and settings
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop:
    - /etc/systemd/system/zapfs-database.service
    - /etc/zapfs/credentials/database_password
    - /etc/zapfs/credentials/database_migration_password
    - /etc/zapfs/database.toml
  when: database_former.stat.exists
