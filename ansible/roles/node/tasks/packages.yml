---
# This restarts no node.
- name: Copy the packages
  ansible.builtin.copy:
    src: "{{ item.value }}"
    dest: /var/cache/{{ item.key }}.deb
    mode: "0644"
  loop: "{{ {'zapfs': common_package.files[0].path, 'zapfs-node': node_package[0]} | dict2items }}"
  loop_control:
    label: "{{ item.key }}"

- name: Compare the packages with the installed ones
  ansible.builtin.include_role:
    name: common
    tasks_from: compare_packages
  vars:
    common_compared: [zapfs, zapfs-node]

# Without --allow-downgrades: an earlier release cannot start on a cluster whose upgrade is finalized.
- name: Install the packages with apt-get, which can also reinstall a version # noqa: command-instead-of-module
  ansible.builtin.shell:
    cmd: apt-get update && apt-get install --yes --reinstall /var/cache/zapfs.deb /var/cache/zapfs-node.deb
  environment:
    DEBIAN_FRONTEND: noninteractive
    NEEDRESTART_SUSPEND: "1"
  when: common_same.rc | default(0) != 0
  changed_when: true
