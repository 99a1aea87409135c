---
# Runs backup_command as root, with backup_room/backup_file as its last argument, and fetches that file to
# backup_folder.
- name: Create a temporary directory
  ansible.builtin.file:
    path: "{{ backup_room }}"
    state: directory
    mode: "0700"
  changed_when: false

- name: Write the backup file
  ansible.builtin.shell:
    cmd: |
      set -e -o pipefail
      rm --force {{ backup_room }}/{{ backup_file }}
      {{ backup_command }} {{ backup_room }}/{{ backup_file }}
      chown --reference={{ backup_room }} {{ backup_room }}/{{ backup_file }}
    executable: /bin/bash
  environment: "{{ backup_environment }}"
  become: true
  changed_when: true

- name: Fetch the backup file
  ansible.builtin.fetch:
    src: "{{ backup_room }}/{{ backup_file }}"
    dest: "{{ backup_folder }}/"
    flat: true

- name: Remove the temporary directory
  ansible.builtin.file:
    path: "{{ backup_room }}"
    state: absent
  changed_when: false
