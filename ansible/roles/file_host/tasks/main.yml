---
- name: Prepare the file host
  ansible.builtin.include_role:
    name: service
  vars:
    service_name: file
    service_credentials:
      metrics_token: "{{ zapfs_metrics_token }}"
      cluster_secret: "{{ zapfs_cluster_secret }}"
    service_settings: "{{ file_host_settings | combine(zapfs_node_settings, zapfs_file_settings) }}"

- name: Start the file host
  ansible.builtin.include_role:
    name: service
    tasks_from: start
  vars:
    service_name: file
