---
# Removes the manager on the inventory host manager_lost from the cluster. Does nothing if that host had no manager.
- name: List the managers
  ansible.builtin.command:
    argv: [/opt/zapfs/.venv/bin/zapfs, admin, cluster, manager, list, --json]
  environment: "{{ manager_admin }}"
  register: manager_list
  changed_when: false

- name: Remove the manager
  ansible.builtin.command:
    argv: [/opt/zapfs/.venv/bin/zapfs, admin, cluster, manager, remove, "manager-{{ manager_lost_name }}"]
  environment: "{{ manager_admin }}"
  changed_when: true
  when: "'manager-' ~ manager_lost_name in (manager_list.stdout | from_json).managers | map(attribute='node_id')"
