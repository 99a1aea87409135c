---
# These files come from the active release. In check mode, a new host has none.
- name: Install the sysusers and tmpfiles configuration
  ansible.builtin.copy:
    src: /opt/zapfs/.venv/share/zapfs/systemd/zapfs.{{ item }}.conf
    dest: /usr/lib/{{ item }}.d/zapfs.conf
    remote_src: true
    mode: "0644"
  loop: [sysusers, tmpfiles]
  notify: [Create the user, Create the directories]

- name: Apply the sysusers and tmpfiles configuration
  ansible.builtin.meta: flush_handlers
