---
# File hosts restart only after a move of data has finished, and the devices of manager_lost would block that move.
# Without a move, these devices stay until the restarted hosts have registered their new disks.
- name: Check whether data is being moved
  ansible.builtin.command:
    argv: [/opt/zapfs/.venv/bin/zapfs, admin, cluster, status, --json]
  environment: "{{ manager_admin }}"
  register: manager_status
  changed_when: false

- name: Declare the devices lost
  ansible.builtin.include_tasks: give_up.yml
  when: (manager_status.stdout | from_json).transition is not none
