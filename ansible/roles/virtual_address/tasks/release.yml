---
# Stops keepalived, unless someone else has configured it.
- name: Find the keepalived configuration of an earlier run
  ansible.builtin.command:
    argv: [grep, --quiet, --line-regexp, --fixed-strings, "{{ virtual_address_marker }}", "{{ virtual_address_file }}"]
  register: virtual_address_ours
  changed_when: false
  failed_when: false
  check_mode: false

- name: Stop keepalived
  ansible.builtin.systemd_service:
    name: keepalived
    state: stopped
    enabled: false
  when: virtual_address_ours.rc == 0

- name: Remove the keepalived configuration
  ansible.builtin.file:
    path: "{{ virtual_address_file }}"
    state: absent
  when: virtual_address_ours.rc == 0
