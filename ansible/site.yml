---
# Deploys a cluster or standalone servers from an inventory. Run it again after each change to the inventory. It is
# idempotent, and restarts services one host at a time.
- name: Inventory and platforms
  ansible.builtin.import_playbook: check.yml

- name: Preflight checks
  hosts: managers:file_hosts:gateways:database:balancers:servers
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Check the inventory
      ansible.builtin.include_role:
        name: zapfs
    - name: Check the disks
      ansible.builtin.include_role:
        name: disks
        tasks_from: check
        apply:
          become: true
      when: group_names | intersect(['file_hosts', 'servers']) | length > 0
    - name: Create the secrets
      ansible.builtin.include_role:
        name: zapfs
        tasks_from: secrets

- name: Firewall
  hosts: managers:file_hosts:gateways:database:balancers:servers
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: firewall

- name: All ZapFS hosts
  hosts: managers:file_hosts:gateways:zapfs_members:servers
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: common

- name: Disks
  hosts: file_hosts:servers
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: disks

- name: Database
  hosts: database
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: database

- name: Managers
  hosts: managers
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: manager

- name: File hosts
  hosts: file_hosts
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: file_host

- name: Devices of a new cluster
  hosts: managers[0]
  become: true
  gather_facts: false
  tasks:
    - name: Add the devices
      ansible.builtin.include_role:
        name: manager
        tasks_from: first_devices
      when: not ansible_check_mode

- name: Redundancy
  hosts: managers[0]
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Set the redundancy
      ansible.builtin.include_role:
        name: manager
        tasks_from: redundancy
      when: not ansible_check_mode and not manager_adding | default(false)

- name: Gateways
  hosts: gateways
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: gateway

- name: Balancers
  hosts: balancers
  become: true
  gather_facts: false
  roles:
    - role: balancer

- name: Virtual address
  hosts: managers:file_hosts:gateways:database:balancers
  become: true
  gather_facts: false
  roles:
    - role: virtual_address

- name: Standalone servers
  hosts: servers
  become: true
  gather_facts: false
  roles:
    - role: server

- name: Lost devices that block restarts
  hosts: managers[0]
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Unblock the move of data
      ansible.builtin.include_role:
        name: manager
        tasks_from: unblock_move
      vars:
        manager_lost: "{{ lost }}"
      when: manager_replacing | default(false) and not ansible_check_mode

- name: Services with new settings
  ansible.builtin.import_playbook: restart.yml

# A limited run leaves its hosts at prefer, because the other hosts may not have reached it.
- name: TLS between nodes
  hosts: gateways:file_hosts
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Finish a change of zapfs_node_tls
      ansible.builtin.include_role:
        name: node_tls
      when: groups.zapfs_tls_changing | default([]) | length > 0 and ansible_limit is not defined and not ansible_check_mode

- name: Services with the final node_tls
  ansible.builtin.import_playbook: restart.yml

- name: Former database members
  hosts: managers:file_hosts:gateways:balancers:!database
  serial: 1
  become: true
  gather_facts: false
  tasks:
    - name: Stop a former member
      ansible.builtin.include_role:
        name: database
        tasks_from: retire
      when: groups.database | default([]) | length > 1

- name: Declared state
  hosts: servers:gateways
  become: true
  gather_facts: false
  roles:
    - role: zapfs
  tasks:
    - name: Apply the declared state
      ansible.builtin.include_role:
        name: declared_state
      when:
        - zapfs_declared_state | length > 0 and not ansible_check_mode
        - inventory_hostname in groups.servers | default([]) + (groups.gateways | default([]))[:1]

- name: Result
  hosts: managers:file_hosts:gateways:database:balancers:servers
  gather_facts: false
  roles:
    - role: zapfs
  tasks:
    - name: Show the addresses of S3 and the console
      ansible.builtin.debug:
        msg:
          - "S3: {{ zapfs_urls | join(' ') }}"
          - "Console: {{ zapfs_console }}"
          - "The root credentials are zapfs_root_access_key and zapfs_root_secret_key in {{ zapfs_secrets_file }}"
          - "{{ zapfs_made.encrypted | ternary('Read the file with ansible-vault view', 'The file is not encrypted: run ansible-vault encrypt') }}"
      run_once: true # noqa: run-once[task]
