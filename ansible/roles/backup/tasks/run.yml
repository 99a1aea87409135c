---
# Runs the shell command backup_run as the user zapfs, with the settings and secrets of the server or gateway, and
# registers backup_ran. Its directory is in memory, and has backup_input as recovery.toml. backup_url replaces metadata_url.
# The root credentials come from the control state, because those of the settings may have been replaced.
- name: Run the command to {{ backup_purpose }}
  ansible.builtin.shell:
    cmd: |
      set -e
      umask 077
      room=$(mktemp --directory --tmpdir=/run)
      trap 'rm -r "$room"' EXIT
      cd "$room"
      for file in $(sed --quiet '/=root_/d; s/^LoadCredential=[a-z_]*://p' <(systemctl cat zapfs-{{ backup_service }} 2>/dev/null)); do
          test ! -e "$file" || cp "$file" .
      done
      read -r url
      test -z "$url" || printf '%s\n' "$url" > metadata_url
      cat > recovery.toml
      chown --recursive zapfs: .
      export PATH=/opt/zapfs/.venv/bin:$PATH ZAPFS_CONFIG=/etc/zapfs/{{ backup_service }}.toml CREDENTIALS_DIRECTORY=$room HOME=$room
      setpriv --reuid=zapfs --regid=zapfs --init-groups sh -c {{ backup_run | quote }}
    executable: /bin/bash
    stdin: "{{ backup_url | default('') }}\n{{ backup_input | default('') }}"
    stdin_add_newline: false
  become: true
  register: backup_ran
  # A scheduled backup may be running. Wait up to a day for it.
  until: backup_ran.stderr | default('') is not search('is in progress; try again|another gateway is using the backups')
  retries: 8640
  delay: 10
  changed_when: backup_changes | default(true)
  failed_when: false
  no_log: true

- name: Show the result of the command to {{ backup_purpose }}
  ansible.builtin.debug:
    msg: "{{ (backup_ran.stdout_lines if backup_changes | default(true) else []) + backup_ran.stderr_lines }}"
  failed_when: backup_ran.rc != 0 and not backup_may_fail | default(false)
  when: backup_ran is changed or backup_ran.rc != 0 or backup_ran.stderr | length > 0
