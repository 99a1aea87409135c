---
# Replaces the cluster secret in three rolling restarts. The cluster continues to serve clients. The secrets file
# records the progress, so run the playbook again if it is interrupted.
- name: Inventory and platforms
  ansible.builtin.import_playbook: check.yml

- name: Requirements of the rotation
  hosts: managers:file_hosts:gateways:zapfs_members
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: zapfs
  tasks:
    - name: Check that all hosts take part
      ansible.builtin.include_role:
        name: zapfs
        tasks_from: all_hosts
    - name: Fail if the inventory sets the cluster secret
      ansible.builtin.fail:
        msg: >-
          this playbook rotates the cluster secret in {{ zapfs_secrets_file }}, but the inventory sets its own. Follow the steps for
          your own secret in docs/reference/ansible.md
      when: hostvars[inventory_hostname].keys() | intersect(['zapfs_cluster_secret', 'zapfs_cluster_secret_secondary']) | length > 0
    - name: Check the releases
      ansible.builtin.include_role:
        name: upgrade
        tasks_from: check_finished
    - name: Check the secrets
      ansible.builtin.include_role:
        name: zapfs
        tasks_from: secrets

- name: Accept the new secret
  hosts: managers:file_hosts:gateways:zapfs_members
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Write the cluster secrets
      ansible.builtin.include_role:
        name: common
        tasks_from: rotate
      vars:
        common_rotation: accept

- name: Rolling restart
  ansible.builtin.import_playbook: restart.yml

- name: Use the new secret
  hosts: managers:file_hosts:gateways:zapfs_members
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Write the cluster secrets
      ansible.builtin.include_role:
        name: common
        tasks_from: rotate
      vars:
        common_rotation: use

- name: Rolling restart
  ansible.builtin.import_playbook: restart.yml

- name: Reject the old secret
  hosts: managers:file_hosts:gateways:zapfs_members
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Write the cluster secrets
      ansible.builtin.include_role:
        name: common
        tasks_from: rotate
      vars:
        common_rotation: retire

- name: Rolling restart
  ansible.builtin.import_playbook: restart.yml

- name: Result
  hosts: managers[0]
  gather_facts: false
  roles:
    - role: zapfs
  tasks:
    - name: Show the next step
      ansible.builtin.debug:
        msg: "The cluster secret was replaced. Update your copy of {{ zapfs_secrets_file }}, for example with backup.yml"
