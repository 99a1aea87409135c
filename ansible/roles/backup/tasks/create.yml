---
# An incomplete backup needs its recovery file too, so failures are reported last.
- name: Make a backup
  ansible.builtin.include_tasks: run.yml
  vars:
    backup_purpose: make a backup
    backup_run: zapfs backup create
    backup_may_fail: true

- name: Record the result
  ansible.builtin.set_fact:
    backup_created: "{{ backup_ran.rc == 0 }}"

# The previous file has the master keys of older backups, which the command keeps.
- name: Update the recovery file
  vars:
    backup_input: "{{ lookup('ansible.builtin.file', backup_recovery_file) if backup_recovery_file is exists else '' }}"
  block:
    - name: Write the recovery file
      ansible.builtin.include_tasks: run.yml
      vars:
        backup_purpose: write the recovery file
        backup_run: zapfs backup recovery-file recovery.toml > /dev/null; code=$?; cat recovery.toml; exit $code
        backup_changes: false
        backup_may_fail: true

    - name: Create the directory of recovery files
      ansible.builtin.import_tasks: recovery_directory.yml

    - name: Store the recovery file
      ansible.builtin.copy:
        content: "{{ backup_ran.stdout }}\n"
        dest: "{{ backup_recovery_file }}"
        mode: "0600"
      delegate_to: localhost
      no_log: true
      when: backup_ran.stdout not in ['', backup_input]

- name: Fail if the backup or its recovery file is incomplete
  ansible.builtin.fail:
    msg: the backup or its recovery file is incomplete. Correct the error above, and run backup.yml again
  when: not backup_created or backup_ran.rc != 0

- name: Show the location of the recovery file
  ansible.builtin.debug:
    msg: "The recovery file is {{ backup_recovery_file }}. It contains unencrypted secrets. Keep a copy in a safe place"
