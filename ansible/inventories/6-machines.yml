# Six file hosts in three racks store objects with 4+2 erasure coding. Three of them are also managers and database
# members, and two others run a gateway and a load balancer each. Point the DNS name at the virtual address.
all:
  vars:
    ansible_user: debian
    zapfs_packages: "{{ playbook_dir }}/../build/deb"
    zapfs_tls: true
    zapfs_tls_names: [s3.example.com]
    zapfs_virtual_address: 10.0.0.100
  children:
    file_hosts:
      vars:
        zapfs_disks: {a: /dev/sdb, b: /dev/sdc}
      hosts:
        zapfs-1: {ansible_host: 10.0.0.1, zapfs_zone: rack-a}
        zapfs-2: {ansible_host: 10.0.0.2, zapfs_zone: rack-b}
        zapfs-3: {ansible_host: 10.0.0.3, zapfs_zone: rack-c}
        zapfs-4: {ansible_host: 10.0.0.4, zapfs_zone: rack-a}
        zapfs-5: {ansible_host: 10.0.0.5, zapfs_zone: rack-b}
        zapfs-6: {ansible_host: 10.0.0.6, zapfs_zone: rack-c}
    managers: {hosts: {zapfs-1: {}, zapfs-2: {}, zapfs-3: {}}}
    database: {children: {managers: {}}}
    gateways: {hosts: {zapfs-4: {}, zapfs-5: {}}}
    balancers: {hosts: {zapfs-4: {}, zapfs-5: {}}}
