---
# Applies zapfs_declared_state. The files exist on the host only while the command runs.
- name: Create a temporary directory
  ansible.builtin.tempfile:
    state: directory
    suffix: .zapfs
  register: declared_state_directory
  changed_when: false

- name: Apply zapfs_declared_state
  block:
    - name: Copy the files
      ansible.builtin.copy:
        src: "{{ item }}"
        dest: "{{ declared_state_directory.path }}/"
        mode: "0600"
      loop: "{{ [zapfs_declared_state] + zapfs_declared_files }}"
      diff: false
      changed_when: false

    # The secrets arrive on standard input, so that no command line shows them.
    - name: Run zapfs admin apply
      ansible.builtin.shell:
        cmd: |
          eval "$(cat)"
          exec {{ declared_state_program }} admin apply ./{{ zapfs_declared_state | basename | quote }}
        chdir: "{{ declared_state_directory.path }}"
        stdin: |
          {% for name, value in declared_state_secrets.items() %}
          export {{ name | quote }}={{ value | string | quote }}
          {% endfor %}
      environment: "{{ declared_state_environment }}"
      register: declared_state_result
      until: declared_state_result.rc != 3 # the server is not ready yet
      retries: 24
      delay: 5
      changed_when: declared_state_result.rc == 0 and declared_state_result.stdout != 'No changes.'
      failed_when: false
      no_log: true

    - name: Show the result
      ansible.builtin.debug:
        msg: "{{ declared_state_result.stdout_lines + declared_state_result.stderr_lines }}"
      failed_when: declared_state_result.rc != 0
  always:
    - name: Remove the temporary directory
      ansible.builtin.file:
        path: "{{ declared_state_directory.path }}"
        state: absent
      changed_when: false
