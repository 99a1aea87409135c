---
# Deploys a cluster of `zapfs node` from the groups nodes and balancers. Run it again to add machines and disks, to
# change settings, or to upgrade. With -e lost=NAME,..., these hosts take the places of the lost machines.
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

# Last, so that a failed disk does not keep the load balancers from being updated.
- name: New disks
  hosts: nodes
  become: true
  gather_facts: false
  tasks:
    - name: Add the new disks
      ansible.builtin.include_role:
        name: node
        tasks_from: add_disks

- name: Result
  hosts: nodes[0]
  become: true
  gather_facts: false
  tasks:
    - name: Show the result
      ansible.builtin.include_role:
        name: node
        tasks_from: result
