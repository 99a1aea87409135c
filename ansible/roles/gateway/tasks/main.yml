---
- name: Configure the gateway
  ansible.builtin.import_tasks: prepare.yml

- name: Restore a backup for restore.yml
  ansible.builtin.include_role:
    name: backup
    tasks_from: restore
  vars:
    backup_url: "{{ gateway_migration_url }}"
  when: "'zapfs_restoring' in group_names"

- name: Migrate the database schema
  ansible.builtin.include_tasks: migrate.yml
  run_once: true # noqa: run-once[task]

- name: Start the gateway
  ansible.builtin.include_role:
    name: service
    tasks_from: start
  vars:
    service_name: metadata
