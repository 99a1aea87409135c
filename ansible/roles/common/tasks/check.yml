---
# Checks the requirements of a host before any host is changed.
- name: Check the platform
  ansible.builtin.include_tasks: platform.yml

- name: Find the active release
  ansible.builtin.stat:
    path: /opt/zapfs/.venv/bin/zapfs
  register: common_in_use
  when: common_runs_zapfs

- name: Check that the wheelhouse matches the host
  ansible.builtin.include_tasks: wheelhouse.yml
  when: common_runs_zapfs and not common_in_use.stat.exists and zapfs_packages | length == 0

- name: Check that a package matches the host
  ansible.builtin.include_tasks: find_package.yml
  when: common_runs_zapfs and not common_in_use.stat.exists and zapfs_packages | length > 0
