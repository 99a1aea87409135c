---
# Restores a whole backup on a server or gateway that is configured. A running gateway may have an old database address.
- name: Stop the service
  ansible.builtin.systemd_service:
    name: zapfs-{{ backup_service }}
    state: stopped
    daemon_reload: true
  register: backup_stopped

- name: Restore the backup
  block:
    - name: Run the restore
      ansible.builtin.include_tasks: run.yml
      vars:
        backup_purpose: restore the backup
        backup_run: >-
          zapfs backup restore --recovery-file recovery.toml {{ '--name ' ~ backup_name | quote if backup_name is defined else '' }}
          {{ '--allow ' ~ allow | quote if allow is defined else '' }}
        backup_input: "{{ lookup('ansible.builtin.file', recovery_file) }}"
  rescue:
    - name: Start the service again if it was running # noqa: no-handler
      ansible.builtin.systemd_service:
        name: zapfs-{{ backup_service }}
        state: started
        no_block: true
      when: backup_stopped is changed

    - name: Fail because the restore is unfinished
      ansible.builtin.fail:
        msg: >-
          {{ 'the backup was restored with the problems above. Run site.yml to start the services' if backup_ran.stdout is search('(?m)^restored ')
          else 'the restore failed. Correct the error above, and run restore.yml again. If old files are in the way, add -e set_aside=true' }}

- name: Create the directory of recovery files
  ansible.builtin.import_tasks: recovery_directory.yml

# backup.yml adds the new master key to this copy. The older backups still need the original's keys.
- name: Keep the recovery file if the destination stays the same
  ansible.builtin.copy:
    src: "{{ recovery_file }}"
    dest: "{{ backup_recovery_file }}"
    mode: "0600"
    decrypt: false
    force: false
  delegate_to: localhost
  become: false
  no_log: true
  when: >-
    backup_destination is match('remote:')
    or ('destination = "%s"' % backup_destination.rstrip('/')) in lookup('ansible.builtin.file', recovery_file)
