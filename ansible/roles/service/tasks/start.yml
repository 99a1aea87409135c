---
# systemd returns when the service is ready.
- name: Start the service
  ansible.builtin.systemd_service:
    name: zapfs-{{ service_name }}
    state: started
    enabled: true
    daemon_reload: true
  when: service_known
