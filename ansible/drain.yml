---
# Retires a host: -e host=NAME. Its data first moves to the other hosts, while the cluster continues to serve clients.
- name: Remaining managers
  hosts: managers
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Fail if the host is not in the inventory
      ansible.builtin.fail:
        msg: "{{ 'specify the host to retire with -e host=NAME' if not host | default('') else 'there is no host ' ~ host ~ ' in the inventory' }}"
      when: host | default('') not in groups.all
    - name: Fail if the host is the only manager
      ansible.builtin.fail:
        msg: "{{ host }} is the only manager and cannot be removed. Add other managers first"
      when: groups.managers == [host]
    - name: Fail if the host is a database member
      ansible.builtin.fail:
        msg: "{{ host }} is a database member. First replace it with another host in the group database, and run site.yml"
      when: host in groups.database | default([]) and groups.database | length > 1
    - name: Group the managers by whether they remain
      ansible.builtin.group_by:
        key: "{{ 'zapfs_leaving' if inventory_hostname == host else 'zapfs_staying' }}"
      changed_when: false

- name: Drain the host and remove its manager
  hosts: zapfs_staying[0]
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Move the data to other hosts
      ansible.builtin.include_role:
        name: manager
        tasks_from: drain
      vars:
        manager_lost: "{{ host }}"
    - name: Remove the manager
      ansible.builtin.include_role:
        name: manager
        tasks_from: remove
      vars:
        manager_lost: "{{ host }}"

- name: Services
  hosts: "{{ host | default([]) }}"
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Release the virtual address
      ansible.builtin.include_role:
        name: virtual_address
        tasks_from: release
    - name: Find the host's services
      ansible.builtin.find:
        paths: /etc/systemd/system
        patterns: zapfs-manager.service,zapfs-metadata.service,zapfs-file.service
      register: drain_units
    - name: Stop the services
      ansible.builtin.systemd_service:
        name: "{{ item.path | basename }}"
        state: stopped
        enabled: false
      loop: "{{ drain_units.files }}"
      loop_control:
        label: "{{ item.path | basename }}"
    - name: Show the next step
      ansible.builtin.debug:
        msg: "{{ host }} is drained. Remove it from the inventory, or replace it with a new host, and run add.yml"
