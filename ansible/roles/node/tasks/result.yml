---
- name: List the machines
  ansible.builtin.command: zapfs admin node list
  delegate_to: "{{ node_plan.leader }}"
  register: node_result
  changed_when: false

- name: Show the machines and the addresses
  ansible.builtin.debug:
    msg: "{{ node_result.stdout_lines + node_summary }}"
  vars:
    node_summary:
      - "S3: {{ zapfs_urls | join(' ') }}"
      - "The root credentials and the master key are in {{ zapfs_secrets_file }}. Encrypt it with ansible-vault, and keep a copy elsewhere."
