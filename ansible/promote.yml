---
# Lets a restored server or cluster take the place of the original: it writes to the original's backup destination, tiers
# and replication targets, and resumes garbage collection and lifecycle rules. Never run it in a drill.
# It fails while the original shows signs of life.
#   -e installation=NAME  a server, or `cluster`, if the inventory has several installations
#   -e dry_run=true       only show the original's state, the remotes and the queued deletions
#   -e allow=deleted      confirm that the original is permanently stopped, which a copy with remotes needs,
#                         and accept the deletions that were queued since the restore
#   -e force=true         promote although the original may still be running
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
        backup_run: >-
          zapfs backup promote{{ ' --dry-run' if dry_run | default(false) | bool else '' }}
          {{- ' --force' if force | default(false) | bool else '' }}
          {{- ' --allow ' ~ allow | quote if allow | default('') else '' }}
