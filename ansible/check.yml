---
# Checks the inventory, the platform of every host, the wheelhouse for hosts without a release, and the installed
# database. It changes nothing. The playbooks that set up hosts run it first.
# Runs on the control node, because a faulty inventory may have no hosts for the play below.
- name: Inventory
  hosts: localhost
  connection: local
  gather_facts: false
  roles:
    - role: zapfs

- name: Platforms
  hosts: managers:file_hosts:gateways:database:balancers:servers
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Check the hosts
      ansible.builtin.include_role:
        name: common
        tasks_from: check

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

- name: Installed nodes
  hosts: gateways:file_hosts
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Compare node_tls with the inventory
      ansible.builtin.include_role:
        name: node_tls
        tasks_from: find
    - name: Compare the gateway's database with the inventory
      ansible.builtin.include_role:
        name: gateway
        tasks_from: check
      when:
        - "'gateways' in group_names"
        - groups.database | default([]) | length > 1
        - not database_restoring | default(false)
