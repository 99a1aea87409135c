---
- name: Copy the backup to the host
  ansible.builtin.copy:
    src: "{{ backup }}/control.backup"
    dest: /run/zapfs-control.backup
    mode: "0600"

# The restore is rejected if the cluster already has accounts or devices.
- name: Restore the control state
  ansible.builtin.command:
    argv: [/opt/zapfs/.venv/bin/zapfs, admin, restore, /run/zapfs-control.backup]
  environment: "{{ backup_environment }}"
  register: backup_restored
  changed_when: backup_restored.rc == 0
  failed_when: backup_restored.rc != 0 and 'into an empty control state only' not in backup_restored.stderr

- name: Remove the copy
  ansible.builtin.file:
    path: /run/zapfs-control.backup
    state: absent
