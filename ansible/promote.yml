---
# Lets a restored server or cluster take the place of the original: it writes to the original's backup destination, tiers
# and replication targets, and resumes garbage collection and lifecycle rules. Never run it in a drill.
#   -e installation=NAME  a server, or `cluster`, if the inventory has several installations
- name: Installation
  hosts: servers:gateways
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Choose the installation
      ansible.builtin.include_role:
        name: backup
        tasks_from: choose

- name: Promotion
  hosts: zapfs_restoring
  gather_facts: false
  tasks:
    - name: Promote the installation
      ansible.builtin.include_role:
        name: backup
        tasks_from: run
      vars:
        backup_purpose: promote the installation
        backup_run: zapfs backup promote
