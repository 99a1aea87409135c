---
# Restores the scheduled backup database_backup, a name or `latest`, unless the database has buckets.
- name: Configure the gateway
  ansible.builtin.import_tasks: prepare.yml

- name: Restore the scheduled database backup
  ansible.builtin.shell:
    cmd: |
      {{ gateway_read_url }}
      {{ gateway_read_secrets }}
      {{ gateway_release }}/bin/zapfs database restore --if-empty --json {{ '' if database_backup == 'latest' else database_backup | quote }}
    stdin: "{{ gateway_migration_url }}"
  environment:
    ZAPFS_CONFIG: /etc/zapfs/metadata.toml
    ZAPFS_IAM_MASTER_KEY_FILE: /etc/zapfs/credentials/iam_master_key
  register: gateway_restored
  changed_when: gateway_restored.rc == 0 and (gateway_restored.stdout | from_json).restored

- name: Show the restored backup
  ansible.builtin.debug:
    msg: "{{ gateway_restored.stdout | from_json if gateway_restored is changed else 'The database has buckets, so it was not restored' }}"
