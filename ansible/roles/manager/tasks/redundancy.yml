---
# Applies zapfs_redundancy to new objects. The compression and the inline limit of the storage class are kept.
- name: Apply zapfs_redundancy
  when: manager_redundancy | length > 0
  block:
    - name: List the storage classes
      ansible.builtin.command:
        argv: [/opt/zapfs/.venv/bin/zapfs, admin, cluster, profiles, --json]
      environment: "{{ manager_admin }}"
      register: manager_profiles
      changed_when: false

    - name: Set the redundancy of STANDARD
      ansible.builtin.command:
        argv: >-
          {{ ['/opt/zapfs/.venv/bin/zapfs', 'admin', 'cluster', 'profile', 'STANDARD', manager_redundancy]
          + (['--compression', standard.compression, '--inline', standard.inline_bytes | string] if standard else []) }}
      environment: "{{ manager_admin }}"
      changed_when: true
      vars:
        standard: >-
          {{ (manager_profiles.stdout | from_json).profiles | selectattr('in_force') | selectattr('storage_class', 'eq', 'STANDARD')
          | first | default({}) }}
      when: not standard or standard.automatic or standard.redundancy.split()[0] != manager_redundancy
