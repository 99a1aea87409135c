---
# Sets common_package to the Debian package for this host.
- name: Read the architecture
  ansible.builtin.command: dpkg --print-architecture
  register: common_architecture
  changed_when: false
  check_mode: false

- name: Find the package
  ansible.builtin.find:
    paths: "{{ zapfs_packages }}"
    patterns: "zapfs_*_{{ common_architecture.stdout }}.deb"
  register: common_package
  delegate_to: localhost
  become: false
  check_mode: false

- name: Fail unless there is one package
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }}: {{ zapfs_packages | realpath }} has {{ common_package.files | length }} files
      zapfs_*_{{ common_architecture.stdout }}.deb, but must have one. Run `make deb ARCH={{ common_architecture.stdout }}`, or change zapfs_packages
  when: common_package.files | length != 1
