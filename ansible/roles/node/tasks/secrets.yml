---
- name: Read the shared settings
  ansible.builtin.command: zapfs node configure
  register: node_shared
  changed_when: false

- name: Fail if the inventory would lock clients out
  ansible.builtin.fail:
    msg: >-
      {{ 'the cluster has a certificate that was not made from ' ~ zapfs_secrets_file ~ '. Restore that file, or set zapfs_tls_certificate and zapfs_tls_key'
      if zapfs_tls | bool else
      'the cluster serves HTTPS. Set zapfs_tls to true, or first run `zapfs node configure --unset tls_certificates`' }}
  when:
    - node_shared.stdout is search('(?m)^tls_certificates =')
    - not (zapfs_tls | bool and (zapfs_tls_certificate or zapfs_vault.zapfs_authority_key is defined))

- name: Read the master key
  ansible.builtin.command: cat {{ node_directory }}/master.key
  register: node_master_key
  changed_when: false
  no_log: true

- name: Read the root credentials, if the first machine still has them
  ansible.builtin.command:
    cmd: cut --delimiter = --fields 2- {{ node_credentials }}
    removes: "{{ node_credentials }}"
  register: node_root
  changed_when: false
  no_log: true

- name: Add them to the secrets file
  zapfs_secrets:
    path: "{{ zapfs_secrets_file }}"
    master_keys: "{{ node_master_key.stdout_lines }}"
    root: "{{ node_root.stdout_lines if node_root.start else [] }}"
    tls_names: "{{ zapfs_cluster.tls_names if zapfs_tls | bool and not zapfs_tls_certificate else [] }}"
  no_log: true

- name: Delete the machine's copy of the root credentials
  ansible.builtin.file:
    path: "{{ node_credentials }}"
    state: absent
  when: node_root.stdout_lines == [zapfs_root_access_key, zapfs_root_secret_key]
