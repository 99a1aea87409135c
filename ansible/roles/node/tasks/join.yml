---
# The host node_joiner joins. Its token is in no log and no command line, and the errors of both commands are shown.
- name: Join the cluster
  when: inventory_hostname == node_joiner
  block:
    - name: Create a token
      ansible.builtin.command:
        argv: "{{ ['zapfs', 'node', 'token'] + (['--replace', node_joiner] if node_joiner in node_plan.replacing else []) }}"
      delegate_to: "{{ node_plan.leader }}"
      register: node_token
      changed_when: true
      failed_when: false
      no_log: true

    - name: Fail without a token
      ansible.builtin.fail:
        msg: "{{ node_token.stderr | default(node_token.msg) }}"
      when: node_token.rc | default(1) != 0

    - name: Copy the token
      ansible.builtin.copy:
        content: "{{ node_token.stdout }}"
        dest: "{{ node_token_file }}"
        mode: "0600"
      no_log: true

    - name: Run zapfs node join
      ansible.builtin.command:
        argv: "{{ ['zapfs', 'node', 'join', '--token-file', node_token_file] + node_options }}"
      changed_when: true
  always:
    - name: Delete the token
      ansible.builtin.file:
        path: "{{ node_token_file }}"
        state: absent
