---
- name: Create the directory of recovery files
  ansible.builtin.file:
    path: "{{ backup_recovery_file | dirname }}"
    state: directory
    mode: "0700"
  delegate_to: localhost
  become: false
