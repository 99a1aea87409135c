---
# A fresh host has no release in check mode, and so no unit.
service_known: "{{ common_in_use.stat.exists or not ansible_check_mode }}"
# A settings file with one of these can be read only by root and the service, and --diff does not show it.
service_secret_settings:
  - backup_secret_key
  - cluster_secret
  - cluster_secret_secondary
  - database_migration_password
  - database_password
  - database_password_secondary
  - database_secret
  - database_secret_secondary
  - iam_master_key
  - iam_master_keys_decrypt_only
  - iam_master_keys_more
  - ldap_bind_password
  - metadata_url
  - metrics_token
  - oidc_client_secret
  - root_secret_key
service_has_secret_settings: "{{ service_settings.keys() | intersect(service_secret_settings) | length > 0 }}"
