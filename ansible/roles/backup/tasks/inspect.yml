---
# Decides whether an existing installation makes way for the restore. If so, its hosts join the group zapfs_replaced.
- name: Check the secrets
  ansible.builtin.include_role:
    name: zapfs
    tasks_from: secrets

- name: Inspect the installation
  ansible.builtin.include_tasks: run.yml
  vars:
    backup_purpose: inspect the installation and the backups
    backup_run: "{{ backup_set_aside }} inspect && zapfs backup list --json --recovery-file recovery.toml"
    backup_input: "{{ lookup('ansible.builtin.file', recovery_file) }}"
    backup_changes: false
    backup_may_fail: "{{ backup_name is defined and backup_ran.stdout_lines | length > 1 }}" # another manifest is damaged

# Only a ready gateway proves that an empty database is the cluster's own, and not the replacement of a lost one.
- name: Check whether the gateway is ready
  ansible.builtin.uri:
    url: http://{{ zapfs_cluster.address }}:8085/ready
    use_proxy: false
  register: backup_ready
  failed_when: false
  when: backup_service == 'metadata'

- name: Decide
  vars:
    backup_state: "{{ backup_ran.stdout_lines[0] }}"
    backup_all: "{{ (backup_ran.stdout_lines[1:] | join | from_json).backups }}"
    backup_found: "{{ backup_all | selectattr('name', 'eq', backup_name) if backup_name is defined else backup_all | selectattr('complete') }}"
    backup_is_new: "{{ backup_state == 'unused' and (backup_service == 'server' or backup_ready.status == 200) }}"
  block:
    - name: Fail if the installation has objects
      ansible.builtin.fail:
        msg: >-
          nothing was restored, because the database of {{ inventory_hostname }} has objects. If an earlier run restored them, finish
          with site.yml. To restore objects into a running installation, use `zapfs backup restore --bucket`
      when: backup_state == 'used'

    - name: Fail if there is no such backup
      ansible.builtin.fail:
        msg: "specify -e backup_name=NAME. The destination has these backups: {{ backup_all | map(attribute='name') | join(', ') or 'none' }}"
      when: backup_found | length == 0

    - name: Record the hosts whose files are set aside
      ansible.builtin.add_host:
        name: "{{ item }}"
        groups: zapfs_replaced
      loop: "{{ [inventory_hostname] if backup_service == 'server' else (groups.managers + groups.file_hosts + groups.gateways) | unique }}"
      changed_when: false
      when: not backup_found[0].metadata_only and (backup_is_new or set_aside | default(false) | bool)
