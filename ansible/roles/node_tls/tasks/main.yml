---
# The second half of a change. All nodes have been restarted with prefer, so they accept both TLS and plaintext.
- name: Write the final node_tls
  ansible.builtin.replace:
    path: "{{ item }}"
    regexp: '^node_tls = "prefer"\n'
    replace: "{{ final if zapfs_node_tls | bool else '' }}"
  vars:
    final: "node_tls = \"require\"\n"
  loop: "{{ node_tls_files }}"
  no_log: true # the file can contain secrets
