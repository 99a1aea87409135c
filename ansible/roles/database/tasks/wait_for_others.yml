---
# This member may stop only while all others are synced. It does not have to be synced itself.
- name: Wait until the other database members are synced
  ansible.builtin.command:
    argv: [/opt/zapfs/.venv/bin/zapfs, database, members, --json]
  environment: "{{ database_admin }}"
  register: database_state
  changed_when: false
  failed_when: false
  until: not database_state.stdout or database_others_unsynced | length == 0
  retries: "{{ (zapfs_database_wait_minutes | float * 12) | int }}"
  delay: 5
  when: not ansible_check_mode

- name: Fail if another member is not synced
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }}: the database member was not stopped, because
      {{ database_others_unsynced | map(attribute='name') | join(' and ') ~ ' is not synced. See the journal of zapfs-database there'
      if database_state.stdout else 'the state of the others is unknown: ' ~ database_state.stderr }}
  when: not ansible_check_mode and (not database_state.stdout or database_others_unsynced | length > 0)
