---
# Its output has two tokens, which must not be logged. Errors go to standard error.
- name: Run zapfs node init
  ansible.builtin.shell:
    cmd: zapfs node init {{ node_options | map('quote') | join(' ') }} > /dev/null
  changed_when: true

- name: List its tokens
  ansible.builtin.command: zapfs admin node list --json
  register: node_founded
  changed_when: false

- name: Revoke them, because each join gets a new one
  ansible.builtin.command: zapfs admin node revoke-token {{ item }}
  loop: "{{ (node_founded.stdout | from_json).tokens | map(attribute='token_id') }}"
  changed_when: true
