---
# Replaces a lost host or disk with the new ones in the inventory. Pass -e lost=NAME for a host, or the device number
# from `zapfs admin cluster devices` for a disk. Its data is rebuilt from the remaining copies.
- name: Inventory and platforms
  ansible.builtin.import_playbook: check.yml

- name: Remaining managers
  hosts: managers
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Fail if the lost host is still in the inventory
      ansible.builtin.fail:
        msg: >-
          {{ 'specify the lost host or device number with -e lost=NAME' if lost | default('') | string | length == 0
          else lost ~ ' is still in the inventory: replace it with the new host' }}
      when: lost | default('') | string | length == 0 or lost | string in groups.all
    - name: Find initialized managers
      ansible.builtin.stat:
        path: /var/lib/zapfs/raft
      register: manager_log
    - name: Group the managers by whether they are initialized
      ansible.builtin.group_by:
        key: "{{ 'zapfs_begun' if manager_log.stat.exists else 'zapfs_fresh' }}"
      changed_when: false

- name: Lost manager
  hosts: zapfs_begun[0]
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Remove the lost manager from the cluster
      ansible.builtin.include_role:
        name: manager
        tasks_from: remove
      vars:
        manager_lost: "{{ lost }}"

- name: New hosts and disks
  ansible.builtin.import_playbook: site.yml
  vars:
    manager_replacing: true

- name: Lost devices
  hosts: zapfs_begun[0]
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Add the new disks that the restarted hosts have registered
      ansible.builtin.include_role:
        name: manager
        tasks_from: add_devices
      vars:
        manager_nodes: "{{ zapfs_cluster.file_nodes }}"
    - name: Declare the devices lost
      ansible.builtin.include_role:
        name: manager
        tasks_from: give_up
      vars:
        manager_lost: "{{ lost }}"
    - name: Wait for full redundancy
      ansible.builtin.include_role:
        name: manager
        tasks_from: wait_until_healed
    - name: Remove the lost devices
      ansible.builtin.include_role:
        name: manager
        tasks_from: give_up
      vars:
        manager_lost: "{{ lost }}"
