---
# Declares manager_lost, a host or a device number, lost. Its data is rebuilt from the remaining copies.
- name: List the devices
  ansible.builtin.command:
    argv: [/opt/zapfs/.venv/bin/zapfs, admin, cluster, devices, --json]
  environment: "{{ manager_admin }}"
  register: manager_devices
  changed_when: false

- name: Declare the devices lost
  ansible.builtin.command:
    argv: "{{ ['/opt/zapfs/.venv/bin/zapfs', 'admin', 'cluster', 'remove-devices', '--lost'] + manager_lost_devices }}"
  environment: "{{ manager_admin }}"
  changed_when: true
  when: manager_lost_devices | length > 0
