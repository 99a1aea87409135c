---
# While the group zapfs_tls_changing has a host, the other roles set node_tls to prefer on all nodes.
- name: Read the current node_tls
  ansible.builtin.shell:
    cmd: |
      for file in {{ node_tls_files | join(' ') }}; do
          test ! -e $file || grep '^node_tls = ' $file || echo off
      done
  register: node_tls_found
  become: true
  changed_when: false
  check_mode: false

- name: Record the hosts on which node_tls changes
  ansible.builtin.group_by:
    key: zapfs_tls_changing
  changed_when: false
  when: node_tls_found.stdout_lines | reject('eq', 'node_tls = "require"' if zapfs_node_tls | bool else 'off') | length > 0
