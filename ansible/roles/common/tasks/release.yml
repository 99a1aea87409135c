---
# Installs the release alongside existing releases, without changing the active one. Sets common_release_path to its
# directory.
- name: Install the release
  ansible.builtin.include_tasks: "{{ 'install_package.yml' if zapfs_packages else 'install_wheels.yml' }}"
