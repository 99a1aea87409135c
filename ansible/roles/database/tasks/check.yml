---
# Only convert_database.yml turns a single database into a replicated one. It sets database_converting.
- name: Fail if the single database has not been converted
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }} has a single database, but the group database has {{ groups.database | length }} hosts. Keep only
      {{ inventory_hostname }} in that group until upgrade.yml has finished. Then add the other hosts and run convert_database.yml
  when: database_replicated and 'zapfs_single' in group_names and not database_converting | default(false)

- name: Fail if a member would become a single database
  ansible.builtin.fail:
    msg: "{{ inventory_hostname }} is a member of a replicated database: put 3 or 5 hosts into the group database"
  when: not database_replicated and 'zapfs_joined' in group_names

- name: Fail if the host runs another MariaDB
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }} runs a MariaDB that these playbooks did not install, and a database member would disable it. Stop
      mariadb.service, or choose another host
  when: database_replicated and 'zapfs_foreign' in group_names
