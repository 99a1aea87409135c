---
- name: Prepare the manager
  ansible.builtin.include_role:
    name: service
  vars:
    service_name: manager
    service_credentials:
      metrics_token: "{{ zapfs_metrics_token }}"
      cluster_secret: "{{ zapfs_cluster_secret }}"
      iam_master_key: "{{ zapfs_iam_master_key }}"
      root_access_key: "{{ zapfs_root_access_key }}"
      root_secret_key: "{{ zapfs_root_secret_key }}"
    # A cluster with seeded accounts would refuse the restore. The backup contains them.
    service_settings: >-
      {{ manager_settings | combine(zapfs_manager_settings) | dict2items
      | rejectattr('key', 'in', ['iam_seed'] if groups.gateways[0] in groups.zapfs_restoring | default([]) else []) | items2dict }}

- name: Find initialized managers
  ansible.builtin.command:
    cmd: sh -c 'test -d /var/lib/zapfs/raft && test ! -e /etc/systemd/system/zapfs-manager.service.d/begin.conf'
  loop: "{{ groups.managers }}"
  loop_control:
    loop_var: manager_host
  delegate_to: "{{ manager_host }}"
  run_once: true # noqa: run-once[task]
  register: manager_logs
  changed_when: false
  failed_when: manager_logs.rc not in [0, 1]
  check_mode: false

# Only the first manager of a new cluster bootstraps, and all others join it. That choice is not stored in the settings,
# because a manager with an empty disk would then bootstrap again.
- name: Start the first manager of a new cluster
  ansible.builtin.include_tasks: begin.yml
  vars:
    manager_beginning: ZAPFS_BOOTSTRAP=true
  when:
    - manager_members | length == 0
    - inventory_hostname == groups.managers[0]

- name: Join the existing managers
  ansible.builtin.include_tasks: begin.yml
  vars:
    manager_beginning: ZAPFS_JOIN_MANAGER={{ manager_joined }}
  when:
    - inventory_hostname not in manager_members
    - manager_members | length > 0 or inventory_hostname != groups.managers[0]

- name: Start the manager
  ansible.builtin.include_role:
    name: service
    tasks_from: start
  vars:
    service_name: manager
