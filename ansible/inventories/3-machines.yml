# Three machines that each run every role. S3 remains available when any one machine fails.
all:
  vars:
    ansible_user: debian
    zapfs_packages: "{{ playbook_dir }}/../build/deb"
    # The S3 address for clients: an unused address in the machines' network.
    zapfs_virtual_address: 10.0.0.100
    # Scheduled backups, to a bucket on another S3 server. Encrypt the secret key with `ansible-vault encrypt_string`.
    # zapfs_backup_to: https://s3.example.com/zapfs-backups
    # zapfs_backup_access_key: ACCESS_KEY
    # zapfs_backup_secret_key: SECRET_KEY
  children:
    managers:
      hosts:
        zapfs-1: {ansible_host: 10.0.0.1, zapfs_disks: {a: /dev/sdb}}
        zapfs-2: {ansible_host: 10.0.0.2, zapfs_disks: {a: /dev/sdb}}
        zapfs-3: {ansible_host: 10.0.0.3, zapfs_disks: {a: /dev/sdb}}
    file_hosts: {children: {managers: {}}}
    gateways: {children: {managers: {}}}
    database: {children: {managers: {}}}
    balancers: {children: {managers: {}}}
