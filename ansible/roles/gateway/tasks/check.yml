---
# New members on other hosts would create an empty database. Only restore.yml may do that. It sets database_restoring.
- name: Read the database addresses of the gateway
  ansible.builtin.shell:
    cmd: test ! -e {{ file }} || sed 's/.*@//; s/[/?].*//; s/:[0-9]*//g' {{ file }}
  vars:
    file: /etc/zapfs/credentials/metadata_url
  register: gateway_database
  become: true
  changed_when: false
  check_mode: false

- name: Fail if the gateway uses a database on other hosts
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }} uses the database on {{ gateway_database.stdout }}, which is not in the group database. Put its host back
      into that group. If the database is lost, run restore.yml
  when:
    - gateway_database.stdout | length > 0
    - gateway_database.stdout.split(',') | intersect(zapfs_cluster.database) | length == 0
