---
# Hands the data of the single database to the member on the same host. S3 is unavailable from the stop until the member
# serves, so these steps are one task. The member is enabled only when it has the data. With an empty directory, it
# would create a new database together with the other empty members.
- name: Replace the single database with a member
  ansible.builtin.shell:
    cmd: |
      set -e
      old={{ database_single_dir }} new={{ database_dir | quote }}
      install --directory --owner=mysql --group=mysql --mode=0700 {{ database_home }}
      systemctl daemon-reload
      if test "$(systemctl is-enabled mariadb)" != masked; then
          systemctl disable --quiet --no-reload mariadb
          systemctl mask --quiet --no-reload mariadb
      fi
      systemctl stop mariadb
      if test "$old" != "$new" && test -d "$old/zapfs"; then
          mv --no-target-directory "$old" "$new"
          sync --file-system "$new"
      fi
      test -d "$new/zapfs"
      systemctl enable --quiet --no-reload zapfs-database
      systemctl start zapfs-database
      rm {{ database_single_settings }}
      systemctl daemon-reload
  changed_when: true
