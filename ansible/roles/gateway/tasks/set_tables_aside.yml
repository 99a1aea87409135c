---
- name: Rename the tables
  ansible.builtin.include_role:
    name: backup
    tasks_from: run
  vars:
    backup_purpose: set the tables aside
    backup_run: "{{ backup_set_aside }} tables"
    backup_url: "{{ gateway_migration_url }}"
    backup_may_fail: "{{ set_aside | default(false) | bool }}" # the database may be lost
