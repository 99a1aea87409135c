---
- name: List the machines
  ansible.builtin.command: zapfs admin node list
  delegate_to: "{{ node_plan.leader }}"
  register: node_result
  changed_when: false

- name: Show the machines and the addresses
  ansible.builtin.debug:
    msg: "{{ node_result.stdout_lines + (node_warnings or '').splitlines() + node_summary }}"
  vars:
    # The machines add their disks in turn, so only the last one's warning about the usable space describes the result.
    node_warnings: |-
      {% for host in node_plan.adding_disks %}
      {% set is_last = loop.last %}
      {% for line in hostvars[host].node_added.stderr_lines | default([]) if is_last or 'usable space' not in line %}
      {{ host }}: {{ line }}
      {% endfor %}
      {% endfor %}
    node_summary:
      - "S3: {{ zapfs_urls | join(' ') }}"
      - "{{ zapfs_secrets_file }} has {{ 'the root credentials and ' if zapfs_root_access_key }}the master key. Keep it encrypted, and a copy elsewhere."
