---
- name: Prepare the member
  ansible.builtin.include_tasks: prepare.yml

- name: Start the member
  ansible.builtin.include_role:
    name: service
    tasks_from: start
  vars:
    service_name: database

- name: Read the state of the member
  ansible.builtin.command:
    argv: [/opt/zapfs/.venv/bin/zapfs, database, members, --local, --json]
  environment: "{{ database_admin }}"
  register: database_state
  changed_when: false
  failed_when: not database_state.stdout
  when: not ansible_check_mode

# A member that does not serve may need its new settings to start. restart.yml restarts the others one at a time.
- name: Apply new settings to a member that does not serve
  ansible.builtin.include_role:
    name: service
    tasks_from: restart
  vars:
    service_name: database
  when: not ansible_check_mode and (database_state.stdout | from_json).members[0].phase in ['checking', 'waiting']

- name: Wait for the members
  ansible.builtin.include_tasks: wait.yml
