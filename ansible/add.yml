---
# Adds the hosts and disks that are new in the inventory. The cluster continues to serve clients.
- name: Deploy the inventory
  ansible.builtin.import_playbook: site.yml
  vars:
    manager_adding: true # a new zapfs_redundancy can need the new devices

- name: New devices
  hosts: managers[0]
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Add the devices
      ansible.builtin.include_role:
        name: manager
        tasks_from: add_devices
      vars:
        manager_nodes: "{{ zapfs_cluster.file_nodes }}"
      when: not ansible_check_mode
    - name: Set the redundancy
      ansible.builtin.include_role:
        name: manager
        tasks_from: redundancy
      when: not ansible_check_mode
    - name: Wait for rebalancing to finish
      ansible.builtin.include_role:
        name: manager
        tasks_from: wait_until_healed
      when: not ansible_check_mode
