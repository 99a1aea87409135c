---
- name: Check for another keepalived configuration
  ansible.builtin.shell:
    cmd: test ! -s {{ virtual_address_file }} || grep --quiet --line-regexp --fixed-strings {{ virtual_address_marker | quote }} {{ virtual_address_file }}
  register: virtual_address_free
  changed_when: false
  failed_when: false
  check_mode: false

- name: Fail if keepalived has another configuration
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }}: these playbooks did not write {{ virtual_address_file }}. Remove that file, or unset
      zapfs_virtual_address and manage the address yourself
  when: virtual_address_free.rc != 0

- name: Install keepalived
  ansible.builtin.include_role:
    name: common
    tasks_from: packages
  vars:
    common_packages: [keepalived, curl, iproute2]

- name: Configure and start keepalived
  when: virtual_address_known
  block:
    - name: Find the interface of the cluster network
      ansible.builtin.command:
        argv: [ip, -oneline, address, show, to, "{{ zapfs_cluster.address }}"]
      register: virtual_address_interface
      changed_when: false
      check_mode: false

    # Not validated, because `keepalived --config-test` of Debian 12 ends with SIGTERM on this file.
    - name: Write the keepalived configuration
      ansible.builtin.template:
        src: keepalived.conf
        dest: "{{ virtual_address_file }}"
        mode: "0644"

    # Running load balancers must send their advertisements to a new one before it starts. Otherwise it claims the address.
    - name: Reload keepalived where it runs
      ansible.builtin.include_role:
        name: common
        tasks_from: reload
      vars:
        common_service: keepalived
        common_files: ["{{ virtual_address_file }}"]

    - name: Start keepalived
      ansible.builtin.systemd_service:
        name: keepalived
        state: started
        enabled: true
