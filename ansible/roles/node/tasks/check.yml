---
# Refuses hosts and inventories that do not fit the cluster, before the firewall or a package changes.
- name: Require all hosts
  ansible.builtin.include_role:
    name: zapfs
    tasks_from: all_hosts

- name: Check the platform
  ansible.builtin.include_role:
    name: common
    tasks_from: platform

- name: Install Python, which Ansible needs
  ansible.builtin.raw: >-
    sh -c 'command -v python3 || { apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install --yes python3 python3-apt; }'
  register: node_python
  changed_when: node_python.stdout_lines | select | length > 1

- name: Check the nodes
  when: "'nodes' in group_names"
  block:
    - name: Check the disks
      ansible.builtin.include_role:
        name: disks
        tasks_from: check

    - name: Find the package
      ansible.builtin.include_role:
        name: common
        tasks_from: find_package

    - name: Find the package zapfs-node
      ansible.builtin.set_fact:
        node_package: "{{ query('ansible.builtin.fileglob', zapfs_packages ~ '/zapfs-node_*_all.deb') }}"

    - name: Fail unless there is one
      ansible.builtin.fail:
        msg: "{{ zapfs_packages | realpath }} has {{ node_package | length }} files zapfs-node_*_all.deb, but must have one. Run `make deb`"
      when: node_package | length != 1

    - name: Compare the inventory with the cluster
      ansible.builtin.include_tasks: plan.yml

    - name: Fail if a new firewall could lock out a load balancer
      ansible.builtin.fail:
        msg: >-
          this cluster was installed without the playbook's firewall, which would block its load balancers and administrators.
          List their networks in zapfs_admins, or set zapfs_firewall to false
      when:
        - zapfs_firewall | bool and zapfs_admins | length == 0
        - not node_plan.founds and 'firewall' not in node_facts[node_plan.leader]
