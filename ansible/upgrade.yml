---
# Performs a rolling upgrade to the release in zapfs_packages or the wheelhouse. If a service does not start, it is rolled back to the
# previous release and the run stops. Run the playbook again to continue.
- name: Installed database
  hosts: database
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Find the installed database
      ansible.builtin.include_role:
        name: database
        tasks_from: find
    - name: Compare it with the inventory
      ansible.builtin.include_role:
        name: database
        tasks_from: check

- name: Install the new release alongside the old one
  hosts: managers:file_hosts:gateways:zapfs_members:servers
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Install the new release
      ansible.builtin.include_role:
        name: upgrade
        tasks_from: install

# Managers go first, because they must understand the requests of newer nodes.
- name: Managers
  hosts: managers
  serial: 1
  become: true
  gather_facts: false
  tasks:
    - name: Upgrade the manager
      ansible.builtin.include_role:
        name: upgrade
      vars:
        upgrade_service: manager

- name: Database members
  hosts: zapfs_members
  serial: 1
  become: true
  gather_facts: false
  tasks:
    - name: Wait for the other members
      ansible.builtin.include_role:
        name: database
        tasks_from: wait_for_others
    - name: Upgrade the member
      ansible.builtin.include_role:
        name: upgrade
      vars:
        upgrade_service: database
    - name: Wait for the member
      ansible.builtin.include_role:
        name: database
        tasks_from: wait

# Running gateways of the old release work with the new schema, but can no longer start.
- name: Schema migration
  hosts: gateways[0]
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Migrate the database schema
      ansible.builtin.include_role:
        name: gateway
        tasks_from: migrate
      vars:
        gateway_release: "{{ upgrade_release }}"
      when: not ansible_check_mode

- name: Gateways
  hosts: gateways
  serial: 1
  become: true
  gather_facts: false
  tasks:
    - name: Upgrade the gateway
      ansible.builtin.include_role:
        name: upgrade
      vars:
        upgrade_service: metadata

- name: File hosts
  hosts: file_hosts
  serial: 1
  become: true
  gather_facts: false
  tasks:
    - name: Upgrade the file host
      ansible.builtin.include_role:
        name: upgrade
      vars:
        upgrade_service: file

- name: Standalone servers
  hosts: servers
  serial: 1
  become: true
  gather_facts: false
  tasks:
    - name: Upgrade the server
      ansible.builtin.include_role:
        name: upgrade
      vars:
        upgrade_service: server
