---
- name: Prepare the server
  ansible.builtin.include_role:
    name: service
  vars:
    service_name: server
    service_credentials:
      metrics_token: "{{ zapfs_metrics_token }}"
      iam_master_key: "{{ zapfs_iam_master_key }}"
      root_access_key: "{{ zapfs_root_access_key }}"
      root_secret_key: "{{ zapfs_root_secret_key }}"
    service_settings: "{{ server_settings | combine(tls_settings, zapfs_backup_settings, zapfs_server_settings) }}"

- name: Restore a backup for restore.yml
  ansible.builtin.include_role:
    name: backup
    tasks_from: restore
  when: "'zapfs_restoring' in group_names"

- name: Start the server
  ansible.builtin.include_role:
    name: service
    tasks_from: start
  vars:
    service_name: server
