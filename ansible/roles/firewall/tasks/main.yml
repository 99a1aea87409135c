---
# A separate table, alongside any other firewall on the host. It only drops traffic and leaves the rest to the others.
- name: Install nftables
  ansible.builtin.include_role:
    name: common
    tasks_from: packages
  vars:
    common_packages: [nftables]
  when: zapfs_firewall | bool

- name: Write the rules
  ansible.builtin.template:
    src: "{{ item }}"
    dest: "{{ firewall_files[item] }}"
    mode: "0644"
  loop: "{{ firewall_files | list }}"
  when: zapfs_firewall | bool

- name: Check for rules from an earlier run
  ansible.builtin.stat:
    path: "{{ firewall_files['zapfs-firewall.service'] }}"
  register: firewall_unit

- name: Load the rules at boot
  ansible.builtin.systemd_service:
    name: zapfs-firewall
    state: "{{ 'started' if zapfs_firewall | bool else 'stopped' }}"
    enabled: "{{ zapfs_firewall | bool }}"
    daemon_reload: true
  when: firewall_unit.stat.exists

- name: Load changed rules now
  ansible.builtin.include_role:
    name: common
    tasks_from: reload
  vars:
    common_service: zapfs-firewall
    common_files: "{{ firewall_files.values() | list }}"
  when: firewall_unit.stat.exists
