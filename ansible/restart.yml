---
# Restarts services whose settings have changed, one host at a time. Stops at the first failure.
# Plays with serial must not set any_errors_fatal, with which Ansible continues after an unreachable host. Other plays
# need max_fail_percentage in addition.
- name: Services with new settings
  hosts: managers:file_hosts:gateways:database:servers
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Find services that need a restart
      ansible.builtin.include_role:
        name: service
        tasks_from: find_old
        public: true
    - name: Record the hosts of those services
      ansible.builtin.group_by:
        key: zapfs_old_{{ item }}
      loop: "{{ service_old.stdout_lines }}"
      changed_when: false

- name: Managers
  hosts: zapfs_old_manager
  serial: 1
  become: true
  gather_facts: false
  tasks:
    - name: Wait until the cluster can do without the service
      ansible.builtin.include_role:
        name: manager
        tasks_from: wait_until_stoppable
      vars:
        manager_stopping: manager
    - name: Restart the manager
      ansible.builtin.include_role:
        name: service
        tasks_from: restart
      vars:
        service_name: manager

- name: File hosts
  hosts: zapfs_old_file
  serial: 1
  become: true
  gather_facts: false
  tasks:
    - name: Wait until the cluster can do without the service
      ansible.builtin.include_role:
        name: manager
        tasks_from: wait_until_stoppable
      vars:
        manager_stopping: file
    - name: Restart the file host
      ansible.builtin.include_role:
        name: service
        tasks_from: restart
      vars:
        service_name: file

- name: Gateways
  hosts: zapfs_old_metadata
  serial: 1
  become: true
  gather_facts: false
  tasks:
    - name: Wait until the cluster can do without the service
      ansible.builtin.include_role:
        name: manager
        tasks_from: wait_until_stoppable
      vars:
        manager_stopping: metadata
    - name: Restart the gateway
      ansible.builtin.include_role:
        name: service
        tasks_from: restart
      vars:
        service_name: metadata

# After the gateways, which must have the address of a new member before it can become the writer.
- name: Database members
  hosts: zapfs_old_database
  serial: 1
  become: true
  gather_facts: false
  tasks:
    - name: Wait for the other members
      ansible.builtin.include_role:
        name: database
        tasks_from: wait_for_others
    - name: Wait until the cluster can do without the service
      ansible.builtin.include_role:
        name: manager
        tasks_from: wait_until_stoppable
      vars:
        manager_stopping: database
    - name: Restart the member
      ansible.builtin.include_role:
        name: service
        tasks_from: restart
      vars:
        service_name: database
    - name: Wait for the member
      ansible.builtin.include_role:
        name: database
        tasks_from: wait

- name: Standalone servers
  hosts: zapfs_old_server
  serial: 1
  become: true
  gather_facts: false
  tasks:
    - name: Restart the server
      ansible.builtin.include_role:
        name: service
        tasks_from: restart
      vars:
        service_name: server
