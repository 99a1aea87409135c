---
# Finds the release in the wheelhouse, and refuses a host that it cannot run on.
# Each host may have its own wheelhouse.
- name: Inspect the wheelhouse
  ansible.builtin.find:
    paths: "{{ zapfs_wheelhouse }}"
    patterns: "*.whl"
    get_checksum: true
  register: common_wheels
  delegate_to: localhost
  become: false
  check_mode: false

- name: Fail if the wheelhouse is empty
  ansible.builtin.fail:
    msg: "there is no release in {{ zapfs_wheelhouse | realpath }}: run `make wheelhouse`, or set zapfs_wheelhouse"
  when: common_wheels.files | selectattr('path', 'search', '/zapfs-[^/]*$') | length != 1

- name: Fail if the wheels are for another platform
  ansible.builtin.include_tasks: platform.yml
  vars:
    common_platform_wheels: "{{ common_wheels.files | map(attribute='path') }}"
