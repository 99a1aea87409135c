---
# Refuses disks that cannot be used, before anything is changed on any host.
- name: Find blank disks
  ansible.builtin.command: lsblk --json --output PATH,SIZE,TYPE,FSTYPE,PTTYPE,MOUNTPOINTS
  register: disks_found
  changed_when: false
  check_mode: false

- name: Fail if a file host has no disks
  ansible.builtin.fail:
    msg: "{{ inventory_hostname }} needs zapfs_disks or zapfs_devices; blank disks on this host: {{ disks_blank }}"
  when:
    - zapfs_disks | length + zapfs_devices | length == 0
    - "'file_hosts' in group_names or zapfs_cluster.has_nodes"

- name: Inspect disks that have no ZapFS file system yet
  ansible.builtin.shell:
    cmd: |
      set -o pipefail
      while read -r name disk; do
          if blkid --match-token "LABEL=zapfs-$name" > /dev/null; then continue; fi
          if ! test -b "$disk"; then echo "there is no disk $disk"
          elif test -n "$(wipefs --no-act --parsable "$disk")" || test "$(lsblk --noheadings "$disk" | wc --lines)" != 1; then
              echo "$disk is not blank and was not changed"
          fi
      done
    executable: /bin/bash
    stdin: "{{ zapfs_disks | dict2items | map(attribute='key') | zip(zapfs_disks.values()) | map('join', ' ') | join('\n') }}"
  register: disks_refused
  changed_when: false
  check_mode: false
  when: zapfs_disks | length > 0

- name: Fail if a disk is not blank
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }}: {{ disks_refused.stdout_lines | join('; ') }}. Blank disks on this host: {{ disks_blank }}.
      To use an existing file system, set zapfs_devices
  when: disks_refused.stdout | default('') | length > 0
