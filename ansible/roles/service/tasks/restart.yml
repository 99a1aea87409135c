---
# Restarts service_name if it is older than its settings, secrets, unit or release. Run it on one host after another.
- name: Find files that changed since the service started
  ansible.builtin.include_tasks: find_old.yml

# systemd returns when the service is ready.
- name: Restart the service
  ansible.builtin.systemd_service:
    name: zapfs-{{ service_name }}
    state: restarted
    daemon_reload: true
  timeout: "{{ 900 if service_name == 'metadata' else 0 }}" # a gateway waits indefinitely for its database
  when: service_name in service_old.stdout_lines
