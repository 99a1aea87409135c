---
# Releases before 0.3.0 support neither a replicated database nor a secondary cluster secret.
- name: Find services of a release before 0.3.0
  ansible.builtin.shell:
    cmd: |
      for name in manager metadata file; do
          test -e /etc/systemd/system/zapfs-$name.service || continue
          pid=$(systemctl show --property=MainPID --value zapfs-$name)
          running=$(grep --text --no-messages --only-matching '^/opt/zapfs/releases/[^/]*' "/proc/$pid/cmdline")
          test -e "${running:-/opt/zapfs/.venv}/share/zapfs/systemd/zapfs-database.service" || echo zapfs-$name
      done
  register: upgrade_behind
  changed_when: false

- name: Fail if a service has not been upgraded
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }}: {{ upgrade_behind.stdout_lines | join(', ') }} must run ZapFS 0.3.0 or later. Run upgrade.yml first,
      with the inventory that the cluster was deployed from
  when: upgrade_behind.stdout | length > 0
