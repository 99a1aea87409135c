---
# Declares manager_lost, a host or a device number, lost. Its data is rebuilt from the remaining copies.
- name: List the devices
  ansible.builtin.command:
    argv: [/opt/zapfs/.venv/bin/zapfs, admin, cluster, devices, --json]
  environment: "{{ manager_admin }}"
  register: manager_devices
  changed_when: false

# The result can be unknown while the hosts compare their fragments. Managers before 0.4.0 do not report the risk.
- name: Check that the remaining devices have all data
  ansible.builtin.command:
    argv: >-
      {{ ['/opt/zapfs/.venv/bin/zapfs', 'admin', 'cluster', 'remove-devices', '--lost', '--dry-run', '--json']
      + manager_lost_devices }}
  environment: "{{ manager_admin }}"
  register: manager_preview
  changed_when: false
  until: manager_preview.rc == 0 and not (manager_preview.stdout | from_json).risk_of_loss | default('')
  retries: 40
  delay: 3
  failed_when: false
  when: manager_lost_devices | length > 0 and not accept_data_loss | default(false) | bool

- name: Fail if the devices may have the only copy of some data
  ansible.builtin.fail:
    msg: >-
      {{ manager_lost }} was not given up: {{ manager_risk }}. Bring the devices back online, or add
      -e accept_data_loss=true to give up their data permanently.
  vars:
    manager_risk: >-
      {{ (manager_preview.stdout | from_json).risk_of_loss | default('') if manager_preview.rc == 0
      else 'the check failed: ' ~ manager_preview.stderr }}
  when: manager_preview is not skipped and manager_risk | length > 0

- name: Declare the devices lost
  ansible.builtin.command:
    argv: "{{ ['/opt/zapfs/.venv/bin/zapfs', 'admin', 'cluster', 'remove-devices', '--lost'] + manager_lost_devices }}"
  environment: "{{ manager_admin }}"
  changed_when: true
  when: manager_lost_devices | length > 0
