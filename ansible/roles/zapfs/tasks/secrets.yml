---
# With new secrets, a cluster could not decrypt its data. A missing or wrong file must therefore not cause new ones.
- name: Check the secrets on the hosts
  ansible.builtin.shell:
    cmd: cd /etc/zapfs/credentials 2>/dev/null && sha256sum cluster_secret iam_master_key 2>/dev/null
  register: zapfs_found
  changed_when: false
  failed_when: false
  check_mode: false
  become: true

- name: Fail if a host has the secrets of another cluster
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }} belongs to a cluster whose secrets are not in {{ zapfs_secrets_file }}. Restore that file from your backup.
      If you no longer need the cluster, remove /etc/zapfs and /var/lib/zapfs* on its hosts
  when: zapfs_found.stdout_lines | reject('in', zapfs_own) | length > 0
  vars:
    zapfs_own:
      - "{{ (zapfs_cluster_secret ~ '\n') | hash('sha256') }}  cluster_secret"
      - "{{ (zapfs_cluster_secret_secondary ~ '\n') | hash('sha256') }}  cluster_secret" # during a rotation
      - "{{ (zapfs_iam_master_key ~ '\n') | hash('sha256') }}  iam_master_key"

- name: Create missing secrets
  zapfs_secrets:
    path: "{{ zapfs_secrets_file }}"
    tls_names: "{{ zapfs_cluster.tls_names if zapfs_tls | bool and not zapfs_tls_certificate else [] }}"
  run_once: true # noqa: run-once[task]
  register: zapfs_made
