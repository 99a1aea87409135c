---
# Deploys a cluster of `zapfs node` from the groups nodes and balancers. Run it again to add machines and disks, to
# change settings, or to upgrade. With -e lost=NAME, the host NAME takes the place of the lost machine of that name.
- name: Inventory
  hosts: localhost
  connection: local
  gather_facts: false
  vars:
    zapfs_deploys_nodes: true
  roles:
    - role: zapfs

- name: Preflight checks
  hosts: nodes:balancers
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  vars:
    zapfs_deploys_nodes: true
  roles:
    - role: zapfs
  tasks:
    - name: Check the hosts
      ansible.builtin.include_role:
        name: node
        tasks_from: check

- name: Firewall
  hosts: nodes:balancers
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: firewall

- name: Nodes
  hosts: nodes
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: node

- name: Balancers
  hosts: balancers
  become: true
  gather_facts: false
  roles:
    - role: balancer

- name: Virtual address
  hosts: nodes:balancers
  become: true
  gather_facts: false
  roles:
    - role: virtual_address

- name: Result
  hosts: nodes[0]
  become: true
  gather_facts: false
  tasks:
    - name: Show the result
      ansible.builtin.include_role:
        name: node
        tasks_from: result
