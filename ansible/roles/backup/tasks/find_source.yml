---
# On a member, the query returns only when the member has applied all acknowledged writes.
- name: Check whether the database on this host is current
  ansible.builtin.shell:
    cmd: mariadb {{ backup_client }} --execute 'SET SESSION wsrep_sync_wait = 1; SELECT COUNT(*) FROM bucket' zapfs
  become: true
  register: backup_source
  changed_when: false
  failed_when: false
  ignore_unreachable: true

- name: Record the hosts with a current database
  ansible.builtin.group_by:
    key: zapfs_current
  changed_when: false
  when: backup_source.rc | default(1) == 0

- name: Fail if no host has a current database
  ansible.builtin.fail:
    msg: "the database on {{ inventory_hostname }} cannot be backed up: {{ backup_source.stderr | default(backup_source.msg) }}"
  when: groups.zapfs_current is not defined
