# For nodes.yml: three machines with four disks each. S3 remains available when any one machine fails.
all:
  vars:
    ansible_user: debian
    zapfs_packages: "{{ playbook_dir }}/../build/deb"
    # Blank disks, which are formatted. A host can have its own list.
    zapfs_disks: {a: /dev/sdb, b: /dev/sdc, c: /dev/sdd, d: /dev/sde}
    # The S3 address for clients: an unused address in the machines' network.
    zapfs_virtual_address: 10.0.0.100
    zapfs_tls: true
    zapfs_tls_names: [s3.example.com]
    zapfs_shared_settings:
      public_s3_url: https://s3.example.com
  children:
    nodes:
      hosts:
        a: {ansible_host: 10.0.0.1}
        b: {ansible_host: 10.0.0.2}
        c: {ansible_host: 10.0.0.3}
    balancers: {children: {nodes: {}}}
