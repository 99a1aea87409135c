---
# database_lost: names in the inventory. The command refuses if the database runs or if one of them still has its data.
- name: Start the database from the most advanced remaining member
  ansible.builtin.command:
    argv: "{{ ['/opt/zapfs/.venv/bin/zapfs', 'database', 'continue-without', '--yes'] + database_lost | map('extract', addresses) }}"
  vars:
    addresses: "{{ dict(groups.database | zip(zapfs_cluster.database)) }}"
  environment: "{{ database_admin }}"
  register: database_continued
  changed_when: true

- name: Show the result
  ansible.builtin.debug:
    msg: "{{ database_continued.stdout_lines + ['Replace lost hosts in the inventory, and run replace.yml for each'] }}"
