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

# Two builds can have the same version.
- name: Compare the packages with the installed ones
  ansible.builtin.shell:
    cmd: |
      for name in zapfs zapfs-node; do
          test "$(dpkg-query --show --showformat='${db:Status-Status} ${Version}' $name)" = \
              "installed $(dpkg-deb --field /var/cache/$name.deb Version)" || exit 1
      done
      cmp --silent <(dpkg-query --control-show zapfs md5sums) <(dpkg-deb --info /var/cache/zapfs.deb md5sums)
    executable: /bin/bash
  register: node_same
  changed_when: false
  failed_when: false

# Without --allow-downgrades: an earlier release cannot start on a cluster whose upgrade is finalized.
- name: Install the packages with apt-get, which can also reinstall a version # noqa: command-instead-of-module
  ansible.builtin.shell:
    cmd: apt-get update && apt-get install --yes --reinstall /var/cache/zapfs.deb /var/cache/zapfs-node.deb
  environment:
    DEBIAN_FRONTEND: noninteractive
    NEEDRESTART_SUSPEND: "1"
  when: node_same.rc != 0
  changed_when: true
