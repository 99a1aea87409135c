---
# Drains the devices of the host manager_lost, then removes them.
- name: List the devices
  ansible.builtin.command:
    argv: [/opt/zapfs/.venv/bin/zapfs, admin, cluster, devices, --json]
  environment: "{{ manager_admin }}"
  register: manager_devices
  changed_when: false

- name: Drain the devices
  ansible.builtin.command:
    argv: "{{ ['/opt/zapfs/.venv/bin/zapfs', 'admin', 'cluster', 'drain-devices'] + manager_lost_devices }}"
  environment: "{{ manager_admin }}"
  changed_when: true
  when: manager_lost_devices | length > 0

- name: Wait until the devices are empty
  ansible.builtin.include_tasks: wait_until_healed.yml

- name: Remove the devices
  ansible.builtin.command:
    argv: "{{ ['/opt/zapfs/.venv/bin/zapfs', 'admin', 'cluster', 'remove-devices'] + manager_lost_devices }}"
  environment: "{{ manager_admin }}"
  changed_when: true
  register: manager_removed
  until: manager_removed.rc == 0
  retries: 60
  delay: 5
  when: manager_lost_devices | length > 0
