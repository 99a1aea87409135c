---
- name: Install the file system tools
  ansible.builtin.include_role:
    name: common
    tasks_from: packages
  vars:
    common_packages: [xfsprogs]
  when: zapfs_disks | length > 0

- name: Prepare each disk
  ansible.builtin.include_tasks: disk.yml
  loop: "{{ zapfs_disks | dict2items }}"
  loop_control:
    loop_var: disks_item
    label: "{{ disks_item.key }}: {{ disks_item.value }}"

- name: Create the device directories on existing file systems
  ansible.builtin.file:
    path: "{{ item }}"
    state: directory
    owner: zapfs
    group: zapfs
    mode: "0700"
  loop: "{{ zapfs_devices }}"
  when: not ansible_check_mode or common_in_use.stat.exists
