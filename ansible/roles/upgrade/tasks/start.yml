---
# Starts upgrade_service with the release in upgrade_take. Other services on this host keep theirs until they restart.
- name: Activate the release
  ansible.builtin.file:
    src: "{{ upgrade_take }}"
    path: /opt/zapfs/.venv
    state: link

- name: Install the unit of the release
  ansible.builtin.copy:
    src: "{{ upgrade_take }}/share/zapfs/systemd/zapfs-{{ upgrade_service }}.service"
    dest: /etc/systemd/system/zapfs-{{ upgrade_service }}.service
    remote_src: true
    mode: "0644"
  when: not ansible_check_mode

# systemd returns when the service is ready. A manager can wait indefinitely for others. Only a failure sets a message.
- name: Restart the service
  ansible.builtin.systemd_service:
    name: zapfs-{{ upgrade_service }}
    state: restarted
    daemon_reload: true
  async: "{{ 900 if upgrade_service in ['manager', 'metadata'] else 604800 }}" # the others may have to recover disks
  poll: 2
  register: upgrade_started
  failed_when: false
