---
# The first start of a manager: manager_beginning is a setting for this start only. If it fails, the next run tries again.
- name: Begin
  when: common_in_use.stat.exists or not ansible_check_mode
  throttle: 1
  block:
    - name: Create a directory for the first start
      ansible.builtin.file:
        path: /etc/systemd/system/zapfs-manager.service.d
        state: directory
        mode: "0755"

    - name: Configure the manager to bootstrap or join
      ansible.builtin.copy:
        content: "[Service]\nEnvironment={{ manager_beginning }}\n"
        dest: /etc/systemd/system/zapfs-manager.service.d/begin.conf
        mode: "0644"

    - name: Start the manager for the first time
      ansible.builtin.systemd_service:
        name: zapfs-manager
        state: restarted
        daemon_reload: true

    - name: Remove the first-start configuration
      ansible.builtin.file:
        path: /etc/systemd/system/zapfs-manager.service.d/begin.conf
        state: absent
