# A standalone server with one disk. Without zapfs_disks, the data is stored in /var/lib/zapfs.
all:
  vars:
    ansible_user: debian
    zapfs_packages: "{{ playbook_dir }}/../build/deb"
  children:
    servers:
      hosts:
        s3-1: {ansible_host: 10.0.0.1, zapfs_disks: {a: /dev/sdb}}
