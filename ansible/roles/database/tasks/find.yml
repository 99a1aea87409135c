---
# Puts the hosts of the group database into further groups, and changes nothing:
#   zapfs_members      the inventory has a replicated database
#   zapfs_single       the host has a single MariaDB from these playbooks
#   zapfs_unconverted  as above, and convert_database.yml has not begun to stop it
#   zapfs_joined       the host has been configured as a member
#   zapfs_foreign      the host runs a MariaDB that these playbooks did not install
- name: Find the installed database
  ansible.builtin.shell:
    cmd: |
      if test -e {{ database_single_settings }}; then
          echo zapfs_single
          test "$(systemctl is-enabled mariadb)" = masked || echo zapfs_unconverted
      elif test -e /etc/zapfs/database.toml; then echo zapfs_joined
      elif systemctl --quiet is-active mariadb; then echo zapfs_foreign
      fi
  register: database_found
  become: true
  changed_when: false
  check_mode: false

- name: Group the database hosts
  ansible.builtin.group_by:
    key: "{{ item }}"
  loop: "{{ database_found.stdout_lines + (['zapfs_members'] if database_replicated else []) }}"
  changed_when: false
