---
# common_packages lists the required packages. A host that already has them needs no access to a package mirror.
- name: Check the installed packages
  ansible.builtin.command:
    argv: "{{ ['dpkg-query', '--show', '--showformat', '${db:Status-Status} '] + common_packages }}"
  register: common_found
  changed_when: false
  failed_when: false
  check_mode: false

- name: Install packages
  ansible.builtin.apt:
    name: "{{ common_packages }}"
    update_cache: true
    install_recommends: false
  when: common_found.stdout.split() | select('eq', 'installed') | length < common_packages | length
