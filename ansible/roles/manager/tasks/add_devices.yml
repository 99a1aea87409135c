---
# Adds the waiting devices of manager_nodes, a list of file host node IDs. Devices that an operator drained are not
# added.
- name: Add the devices
  ansible.builtin.command:
    argv: "{{ ['/opt/zapfs/.venv/bin/zapfs', 'admin', 'cluster', 'add-devices', '--waiting'] + manager_nodes }}"
  environment: "{{ manager_admin }}"
  register: manager_added
  changed_when: "'nothing changed' not in manager_added.stdout"
  until: manager_added.rc == 0
  retries: 20
  delay: 1
