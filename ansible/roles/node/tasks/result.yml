---
- name: List the machines
  ansible.builtin.command: zapfs admin node list
  delegate_to: "{{ node_plan.leader }}"
  register: node_result
  changed_when: false

- name: Show the machines and the addresses
  ansible.builtin.debug:
    msg: "{{ node_result.stdout_lines + node_warnings + node_summary }}"
  vars:
    # The machines add their disks in turn, so only the last one's warnings describe the result.
    node_warnings: "{{ node_plan.adding_disks[-1:] | map('extract', hostvars, ['node_added', 'stderr_lines']) | select('defined') | flatten }}"
    node_summary:
      - "S3: {{ zapfs_urls | join(' ') }}"
      - "{{ zapfs_secrets_file }} has {{ 'the root credentials and ' if zapfs_root_access_key }}the master key. Keep it encrypted, and a copy elsewhere."
