---
- name: Wait until all database members are synced
  ansible.builtin.command:
    argv: [/opt/zapfs/.venv/bin/zapfs, database, members, --wait, "{{ (zapfs_database_wait_minutes | float * 60) | int }}"]
  environment: "{{ database_admin }}"
  changed_when: false
  when: not ansible_check_mode
