---
- name: Report a missing destination
  ansible.builtin.debug:
    msg: The objects were not backed up. Set zapfs_backup_to, and run site.yml
  failed_when: groups.gateways | default([]) | length == 0 # nothing else was backed up either
  when: not backup_destination

- name: Back up to the destination
  ansible.builtin.include_tasks: create.yml
  when: backup_destination | length > 0 and not ansible_check_mode
