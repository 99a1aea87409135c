---
# Rebuilds the database member on a host from the other members: -e host=NAME. Use it if the member's data is damaged.
# The old data is kept. To move a member to another host, change the group database and run site.yml.
- name: Inventory and platforms
  ansible.builtin.import_playbook: check.yml

- name: Member
  hosts: managers:database
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Fail if the host is not a member
      ansible.builtin.fail:
        msg: "{{ host ~ ' is not a member of a replicated database' if host | default('') else 'specify the member with -e host=NAME' }}"
      when: host | default('') not in groups.zapfs_joined | default([])
    - name: Rebuild the member
      ansible.builtin.include_role:
        name: database
        tasks_from: rebuild
      when: inventory_hostname == host
