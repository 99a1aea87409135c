---
- name: Fail unless the inventory has a replicated database
  ansible.builtin.fail:
    msg: add two or four hosts to the group database, and keep the host of the single database in it
  when: not database_replicated

- name: Fail unless exactly one host has the database
  ansible.builtin.fail:
    msg: >-
      {{ groups.zapfs_single | join(' and ') ~ ' each have a single database: keep only the one that the gateways use in the group database'
      if groups.zapfs_single | default([]) else 'no host in the group database has a database to convert: run site.yml' }}
  when: groups.zapfs_single | default([]) | length > 1 or not (groups.zapfs_single | default([]) or groups.zapfs_joined | default([]))

# A move to another file system would copy the database while S3 is unavailable.
- name: Find the file systems of the old and the new directory
  ansible.builtin.shell:
    cmd: |
      for path in {{ database_single_dir }} "$(dirname {{ database_dir | quote }})"; do
          until test -e "$path"; do path=$(dirname "$path"); done
          findmnt --noheadings --first-only --output TARGET --target "$path"
      done
  register: database_mounts
  changed_when: false
  when: "'zapfs_single' in group_names"

- name: Fail if the database cannot be moved
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }}: {{ database_single_dir }} and {{ database_dir }} are on different file systems. To keep the database
      where it is, set zapfs_database_settings: {database_dir: {{ database_single_dir }}} for this host
  when:
    - "'zapfs_single' in group_names"
    - database_dir != database_single_dir
    - database_mounts.stdout_lines | unique | length > 1
