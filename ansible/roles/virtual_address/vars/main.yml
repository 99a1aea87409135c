---
virtual_address_file: /etc/keepalived/keepalived.conf
virtual_address_marker: "# Written by ansible for ZapFS, which replaces changes made here."
virtual_address_wanted: "{{ 'balancers' in group_names and zapfs_cluster.virtual_address | length > 0 }}"
# In check mode, a new host has no keepalived.
virtual_address_known: "{{ not ansible_check_mode or common_found.rc == 0 }}"
