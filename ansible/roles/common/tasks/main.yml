---
- name: Install system packages
  ansible.builtin.include_tasks: packages.yml
  vars:
    common_packages: [python3-venv]
  when: zapfs_packages | length == 0

- name: Find the active release
  ansible.builtin.stat:
    path: /opt/zapfs/.venv/bin/zapfs
  register: common_in_use

# An installed release is kept. Only upgrade.yml changes it.
- name: Install the release on a fresh host
  ansible.builtin.include_tasks: release.yml
  when: not common_in_use.stat.exists

- name: Activate the new release
  ansible.builtin.file:
    src: "{{ common_release_path }}"
    path: /opt/zapfs/.venv
    state: link
    force: "{{ ansible_check_mode }}"
  when: not common_in_use.stat.exists

- name: Link the zapfs command into PATH
  ansible.builtin.file:
    src: /opt/zapfs/.venv/bin/zapfs
    path: /usr/local/bin/zapfs
    state: link
    force: "{{ ansible_check_mode }}"

- name: Create the user and the directories
  ansible.builtin.include_tasks: user.yml
  when: common_in_use.stat.exists or not ansible_check_mode

- name: Update the secondary cluster secret
  ansible.builtin.include_tasks: secondary_secret.yml
  when: "'servers' not in group_names and (common_in_use.stat.exists or not ansible_check_mode)"
