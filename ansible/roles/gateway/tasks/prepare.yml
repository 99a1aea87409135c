---
- name: Find the supported settings
  ansible.builtin.import_tasks: find_verification.yml

- name: Prepare the gateway
  ansible.builtin.include_role:
    name: service
  vars:
    service_name: metadata
    service_credentials:
      metrics_token: "{{ zapfs_metrics_token }}"
      cluster_secret: "{{ zapfs_cluster_secret }}"
      iam_master_key: "{{ zapfs_iam_master_key }}"
      metadata_url: "{{ gateway_metadata_url }}"
    service_settings: >-
      {{ gateway_settings | combine(tls_settings, zapfs_node_settings, gateway_backup_settings, gateway_database_settings, zapfs_gateway_settings) }}
