---
# service_old.stdout_lines: services of this host that are older than their settings, secrets, unit or release.
- name: Find files that changed since the services started
  ansible.builtin.shell:
    cmd: |
      set -o pipefail
      for unit in /etc/systemd/system/zapfs-{manager,file,metadata,database,server}.service; do
          test -e "$unit" || continue
          name=$(basename "$unit" .service)
          started=$(systemctl show --timestamp=us+utc --property=ExecMainStartTimestamp --value "$name")
          test -n "$started" || continue
          for file in "$unit" /etc/zapfs/"${name#zapfs-}".toml /opt/zapfs/.venv $(sed --quiet 's/^LoadCredential=[a-z_]*://p' "$unit"); do
              test ! -e "$file" || find "$file" -maxdepth 0 -newermt "$started" -printf "${name#zapfs-}\n"
          done
      done | uniq
    executable: /bin/bash
  register: service_old
  changed_when: false
  check_mode: false
