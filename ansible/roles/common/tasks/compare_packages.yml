---
# Sets common_same, whose rc is 0 if the packages common_compared in /var/cache are installed.
# Two builds can have the same version.
- name: Compare the packages with the installed ones
  ansible.builtin.shell:
    cmd: |
      for name in {{ common_compared | join(' ') }}; do
          test "$(dpkg-query --show --showformat='${db:Status-Status} ${Version}' $name)" = \
              "installed $(dpkg-deb --field /var/cache/$name.deb Version)" || exit 1
      done
      cmp --silent <(dpkg-query --control-show zapfs md5sums) <(dpkg-deb --info /var/cache/zapfs.deb md5sums)
    executable: /bin/bash
  register: common_same
  changed_when: false
  failed_when: false
  when: not ansible_check_mode
