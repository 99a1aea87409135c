---
# systemd returns when the service is ready.
- name: Start the service
  ansible.builtin.systemd_service:
    name: zapfs-{{ service_name }}
    state: started
    enabled: true
    daemon_reload: true
  timeout: "{{ 900 if service_name == 'metadata' else 0 }}" # a gateway waits indefinitely for its database
  when: service_known
