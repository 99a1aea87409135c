---
# Installs the new release alongside the active one, and sets upgrade_release to its directory.
- name: Find the active release
  ansible.builtin.stat:
    path: /opt/zapfs/.venv
  register: upgrade_link

- name: Fail if site.yml has not installed a release on the host
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }}: /opt/zapfs/.venv is {{ 'a directory: follow the steps in docs/reference/upgrading.md' if upgrade_link.stat.exists
      else 'missing: run site.yml, which installs the new release there' }}
  when: not upgrade_link.stat.islnk | default(false)

- name: Install the new release
  ansible.builtin.include_role:
    name: common
    tasks_from: release
    public: true

- name: Test the zapfs command of the new release
  ansible.builtin.command:
    argv: ["{{ common_release_path }}/bin/zapfs", --version]
  changed_when: false
  when: not ansible_check_mode

- name: Record the release directory
  ansible.builtin.set_fact:
    upgrade_release: "{{ common_release_path }}"
