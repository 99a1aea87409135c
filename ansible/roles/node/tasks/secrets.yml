---
- name: Read the shared settings
  ansible.builtin.command: zapfs node configure
  register: node_shared
  changed_when: false

- name: Fail if the load balancers would not speak TLS
  ansible.builtin.fail:
    msg: the cluster serves HTTPS. Set zapfs_tls to true, or first run `zapfs node configure --unset tls_certificates`
  when: node_shared.stdout is search('(?m)^tls_certificates =') and not zapfs_tls | bool

- name: Check whether the cluster has a generated certificate
  ansible.builtin.command:
    cmd: openssl verify -no_check_time -no-CApath -no-CAstore -CAfile /dev/stdin {{ node_directory }}/shared/tls_certificates-1
    stdin: "{{ zapfs_vault.zapfs_authority_certificate | default('none') }}"
  register: node_issued
  changed_when: false
  failed_when: false
  when: node_shared.stdout is search('(?m)^tls_certificates =')

- name: Read the master keys
  ansible.builtin.shell:
    cmd: cat master.key && if [ -e retired-master.key ]; then cat retired-master.key; fi
    chdir: "{{ node_directory }}"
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
    tls_names: "{{ zapfs_cluster.tls_names if node_has_certificate and not zapfs_tls_certificate else [] }}"
  register: node_saved
  failed_when: false
  no_log: true

- name: Fail if they are not saved
  ansible.builtin.fail:
    msg: "{{ zapfs_secrets_file }}: {{ node_saved.msg | default('cannot be written') }}"
  when: node_saved.path is not defined

- name: Delete the machine's copy of the root credentials
  ansible.builtin.file:
    path: "{{ node_credentials }}"
    state: absent
  when: node_root.stdout_lines == [zapfs_root_access_key, zapfs_root_secret_key]
