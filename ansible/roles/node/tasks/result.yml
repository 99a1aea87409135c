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
      - "{{ zapfs_secrets_file }} has {{ 'the root credentials and ' if zapfs_root_access_key }}the master key. Encrypt it, and keep a copy elsewhere."
