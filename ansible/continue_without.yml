---
# Starts a stopped database without members that cannot return: -e lost=NAME[,NAME]. Writes that only those members had
# are lost. Make sure that they are powered off or wiped. Keep them in the inventory until this playbook has finished.
- name: Inventory
  hosts: localhost
  connection: local
  gather_facts: false
  roles:
    - role: zapfs
  tasks:
    - name: Fail unless some members are named and some remain
      ansible.builtin.fail:
        msg: "specify the lost members with -e lost=NAME[,NAME]. They must be some, but not all, of: {{ members | join(', ') }}"
      vars:
        members: "{{ groups.database | default([]) }}"
        names: "{{ lost | default('') | split(',') | map('trim') | select }}"
      when: names | length == 0 or names | difference(members) | length > 0 or members | difference(names) | length == 0

- name: Remaining members
  hosts: database
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Continue without the lost members
      ansible.builtin.include_role:
        name: database
        tasks_from: continue_without
      vars:
        database_lost: "{{ lost | split(',') | map('trim') | select }}"
      when: inventory_hostname == groups.database | reject('in', database_lost) | first
