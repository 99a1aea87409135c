---
- name: Find the supported settings
  ansible.builtin.import_tasks: find_verification.yml

# Runs before gateways of a newer release start.
# With the data directory it refuses an empty database for a cluster that has had one.
- name: Run the schema migration
  ansible.builtin.shell:
    cmd: |
      {{ gateway_read_url }}
      {{ 'export ZAPFS_METADATA_VERIFY_MEMBERS=true' if gateway_verifies_members | bool else '' }}
      {{ gateway_read_secrets if gateway_verifies_members | bool else '' }}
      {{ gateway_release }}/bin/zapfs migrate --data-dir {{ zapfs_gateway_settings.data_dir | default('/var/lib/zapfs/metadata') | quote }}
    stdin: "{{ gateway_migration_url }}"
  changed_when: false
  when: not ansible_check_mode or common_in_use.stat.exists
