---
# Waits until the cluster can do without the service manager_stopping (manager, file, metadata or database) of this host.
- name: Check whether the service is running
  ansible.builtin.systemd_service:
    name: zapfs-{{ manager_stopping }}
  register: manager_unit

# Releases before 0.4.0 have no such check, and a node that the managers do not know serves nothing.
- name: Wait until the cluster can do without the service
  ansible.builtin.command:
    argv: [/opt/zapfs/.venv/bin/zapfs, admin, cluster, ok-to-stop, --allow-downtime, "{{ manager_node_names[manager_stopping] }}"]
  environment: "{{ manager_admin }}"
  delegate_to: "{{ inventory_hostname if inventory_hostname in groups.managers else groups.managers[0] }}"
  register: manager_stop
  changed_when: false
  failed_when: false
  until: manager_stop.rc == 0 or manager_stop.stderr is search(manager_stop_unchecked)
  retries: "{{ manager_heal_minutes * 10 }}"
  delay: 3
  when: manager_unit.status.ActiveState == 'active' and zapfs_check_stops | default(true) | bool and not ansible_check_mode

- name: Fail if stopping it could interrupt the service
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }}: zapfs-{{ manager_stopping }} was not restarted. {{ manager_stop.stdout }} {{ manager_stop.stderr }}.
      If the restart is meant to fix this problem, run the playbook with -e zapfs_check_stops=false.
  when: manager_stop is not skipped and manager_stop.rc != 0 and manager_stop.stderr is not search(manager_stop_unchecked)
