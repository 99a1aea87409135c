---
# One step of rotate_secret.yml: common_rotation is accept, use or retire. restart.yml applies it to the services.
- name: Update the secrets file
  zapfs_secrets:
    path: "{{ zapfs_secrets_file }}"
    rotation: "{{ common_rotation }}"
  run_once: true # noqa: run-once[task]

- name: Update the secondary cluster secret
  ansible.builtin.include_tasks: secondary_secret.yml

- name: Write the cluster secret
  ansible.builtin.copy:
    content: "{{ zapfs_cluster_secret }}\n"
    dest: /etc/zapfs/credentials/cluster_secret
    mode: "0600"
  no_log: true
