---
# Upgrades one service of this host. upgrade_service is manager, database, metadata, file or server. If the service
# does not start, it is rolled back to the previous release and the run stops.
- name: Find the release that the service runs
  ansible.builtin.shell:
    cmd: |
      pid=$(systemctl show --property=MainPID --value zapfs-{{ upgrade_service }})
      running=$(grep --text --only-matching '^/opt/zapfs/releases/[^/]*' "/proc/$pid/cmdline")
      echo "${running:-$(realpath /opt/zapfs/.venv)}"
  register: upgrade_before
  changed_when: false
  check_mode: false

- name: Wait until the cluster can do without the service
  ansible.builtin.include_role:
    name: manager
    tasks_from: wait_until_stoppable
  vars:
    manager_stopping: "{{ upgrade_service }}"
  when: upgrade_before.stdout != upgrade_release and upgrade_service != 'server'

- name: Start the new release
  ansible.builtin.include_tasks: start.yml
  vars:
    upgrade_take: "{{ upgrade_release }}"
  when: upgrade_before.stdout != upgrade_release

- name: Roll back to the previous release
  ansible.builtin.include_tasks: back.yml
  when:
    - upgrade_before.stdout != upgrade_release
    - upgrade_started.msg is defined
