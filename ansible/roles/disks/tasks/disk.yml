---
# disks_item is a name chosen by the operator and a block device. The file system is labelled zapfs-NAME and is found by
# that label from then on, because device names can change at each boot.
- name: Check for an existing file system
  ansible.builtin.command:
    argv: [blkid, --match-token, "LABEL=zapfs-{{ disks_item.key }}", --output, device]
  register: disks_formatted
  changed_when: false
  failed_when: disks_formatted.rc not in [0, 2]
  check_mode: false

# mkfs refuses a disk that is not blank, as check.yml has.
- name: Create the file system
  ansible.builtin.command:
    argv: [mkfs.xfs, -q, -L, "zapfs-{{ disks_item.key }}", "{{ disks_item.value }}"]
  changed_when: true
  when: disks_formatted.rc == 2

- name: Mount the file system
  when: disks_formatted.rc == 0 or not ansible_check_mode
  block:
    # A disk that was prepared by hand can have this label and another type.
    - name: Read the file system's UUID and type
      ansible.builtin.command:
        argv: [blkid, --match-token, "LABEL=zapfs-{{ disks_item.key }}", --match-tag, UUID, --match-tag, TYPE, --output, export]
      register: disks_tags
      changed_when: false
      check_mode: false

    - name: Create the mount point
      ansible.builtin.file:
        path: "/disks/{{ disks_item.key }}"
        state: directory
        mode: "0755"

    # nofail lets the host boot when a disk has failed.
    - name: Add the file system to fstab
      ansible.builtin.lineinfile:
        path: /etc/fstab
        regexp: "\\s/disks/{{ disks_item.key }}\\s"
        line: "UUID={{ disks_tag.UUID }} /disks/{{ disks_item.key }} {{ disks_tag.TYPE }} noatime,nofail 0 0"
        create: true
        mode: "0644"

    - name: Check whether the file system is mounted
      ansible.builtin.command:
        argv: [findmnt, --mountpoint, "/disks/{{ disks_item.key }}"]
      register: disks_mounted
      changed_when: false
      failed_when: false
      check_mode: false

    - name: Mount the file system now
      ansible.builtin.command:
        argv: [mount, "/disks/{{ disks_item.key }}"]
      when: disks_mounted.rc != 0
      changed_when: true

    # A subdirectory of the mount point, so that an unmounted disk cannot be mistaken for an empty device.
    - name: Create the device's directory
      ansible.builtin.file:
        path: "/disks/{{ disks_item.key }}/zapfs"
        state: directory
        owner: zapfs
        group: zapfs
        mode: "0700"
