---
# Converts a single database into a replicated one. Add two or four hosts to the group database first. S3 pauses while
# MariaDB restarts as the first member. If the run is interrupted, run the playbook again.
- name: Inventory and platforms
  ansible.builtin.import_playbook: check.yml
  vars:
    database_converting: true

- name: Requirements of the conversion
  hosts: managers:file_hosts:gateways:database
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Check that all hosts take part
      ansible.builtin.include_role:
        name: zapfs
        tasks_from: all_hosts
    - name: Check the database
      ansible.builtin.include_role:
        name: database
        tasks_from: check_conversion
      when: "'database' in group_names"
    - name: Check the releases
      ansible.builtin.include_role:
        name: upgrade
        tasks_from: check_finished
    - name: Check the secrets
      ansible.builtin.include_role:
        name: zapfs
        tasks_from: secrets

- name: Backup
  ansible.builtin.import_playbook: backup.yml
  vars:
    backup_dump_only: true
  when: groups.zapfs_unconverted is defined

- name: Members
  hosts: database
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles:
    - role: firewall
    - role: common
  tasks:
    - name: Prepare the members
      ansible.builtin.include_role:
        name: database
        tasks_from: prepare

# The gateways continue to use the single database, and find it again as soon as it serves as a member.
- name: Addresses of all members
  hosts: gateways
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Configure the gateways
      ansible.builtin.include_role:
        name: gateway
        public: true # the role service needs the variables of the role tls
      when: groups.zapfs_unconverted is defined

- name: Gateways with new settings
  ansible.builtin.import_playbook: restart.yml

# The empty members wait until the host of the single database has started its member too.
- name: Empty members
  hosts: database:!zapfs_single
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Start the member
      ansible.builtin.include_role:
        name: service
        tasks_from: start
      vars:
        service_name: database

- name: Conversion
  hosts: database
  become: true
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Convert the single database
      ansible.builtin.include_role:
        name: database
        tasks_from: convert
      when: "'zapfs_single' in group_names"
    - name: Wait until the other members have copied the database
      ansible.builtin.include_role:
        name: database
        tasks_from: wait
