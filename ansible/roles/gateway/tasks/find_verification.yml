---
# Releases before 0.4.0 reject the setting.
- name: Find out whether the release can verify the database members
  ansible.builtin.command: "{{ gateway_release }}/bin/zapfs metadata --help-all"
  register: gateway_help
  changed_when: false
  failed_when: false
  check_mode: false
