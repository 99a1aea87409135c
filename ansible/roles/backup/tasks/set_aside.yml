---
# Returns the hosts of an installation without objects to their state before the first start. Nothing is deleted.
- name: Find the services
  ansible.builtin.find:
    paths: /etc/systemd/system
    patterns: zapfs-server.service,zapfs-metadata.service,zapfs-file.service,zapfs-manager.service
  register: backup_units

- name: Stop the services
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    state: stopped
  loop: "{{ backup_units.files | map(attribute='path') | map('basename') | sort(reverse=true) }}"

- name: Set the tables aside
  ansible.builtin.include_role:
    name: gateway
    tasks_from: set_tables_aside
  when: "'zapfs_restoring' in group_names and backup_service == 'metadata'"

- name: Set the files aside
  ansible.builtin.command: /opt/zapfs/.venv/bin/{{ backup_set_aside }} files
  environment:
    ZAPFS_CONFIG: /etc/zapfs/{{ item }}.toml
    CREDENTIALS_DIRECTORY: /etc/zapfs/credentials
  loop: "{{ backup_units.files | map(attribute='path') | map('regex_replace', '.*zapfs-|[.]service', '') }}"
  register: backup_moved
  changed_when: backup_moved.stdout | length > 0

- name: Show where the files are
  ansible.builtin.debug:
    msg: "{{ backup_moved.results | map(attribute='stdout_lines') | flatten }}"
