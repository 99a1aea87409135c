---
# Puts the server or gateway that restore.yml and promote.yml act on into the group zapfs_restoring.
- name: Choose the installation
  vars:
    backup_choices: "{{ groups.servers | default([]) + (['cluster'] if groups.gateways | default([]) else []) }}"
    backup_chosen: "{{ installation | default(backup_choices[0] if backup_choices | length == 1 else '') }}"
  block:
    - name: Refuse a limited run
      ansible.builtin.include_role:
        name: zapfs
        tasks_from: all_hosts

    - name: Fail if the installation is unknown
      ansible.builtin.fail:
        msg: "specify -e installation=NAME with one of: {{ backup_choices | join(', ') }}"
      when: backup_chosen not in backup_choices

    - name: Record its server or first gateway
      ansible.builtin.add_host:
        name: "{{ backup_chosen if backup_chosen in groups.servers | default([]) else groups.gateways[0] }}"
        groups: zapfs_restoring
      changed_when: false
