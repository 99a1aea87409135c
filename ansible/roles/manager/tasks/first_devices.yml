---
# The run that creates a cluster adds its devices. Later devices wait until an operator adds them.
- name: Check the state of the devices
  ansible.builtin.command:
    argv: [/opt/zapfs/.venv/bin/zapfs, admin, cluster, devices, --json]
  environment: "{{ manager_admin }}"
  register: manager_devices
  changed_when: false

- name: Add the first devices
  ansible.builtin.include_tasks: add_devices.yml
  vars:
    manager_nodes: "{{ zapfs_cluster.file_nodes }}"
  # With lost (replace.yml), add the new devices before other hosts restart. Otherwise too few would be writable.
  when: lost is defined or (manager_devices.stdout | from_json).devices | rejectattr('state', 'eq', 'waiting') | length == 0
