---
# Before gateways of a newer release start. The secret is a file for as long as it takes, and never in a command line.
# With the data directory it refuses an empty database for a cluster that has had one.
- name: Update the tables of the database
  ansible.builtin.shell:
    cmd: |
      set -e
      umask 077
      ZAPFS_METADATA_URL_FILE=$(mktemp --tmpdir=/run)
      trap 'rm "$ZAPFS_METADATA_URL_FILE"' EXIT
      export ZAPFS_METADATA_URL_FILE
      cat > "$ZAPFS_METADATA_URL_FILE"
      {{ gateway_release }}/bin/zapfs migrate --data-dir {{ zapfs_gateway_settings.data_dir | default('/var/lib/zapfs/metadata') | quote }}
    stdin: "{{ gateway_migration_url }}"
  changed_when: false
  when: not ansible_check_mode or common_in_use.stat.exists
