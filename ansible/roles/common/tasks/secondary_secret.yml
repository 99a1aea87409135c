---
- name: Find the secondary cluster secret
  ansible.builtin.stat:
    path: /etc/zapfs/credentials/cluster_secret_secondary
  register: common_secondary

# After a rotation the file is emptied, not removed, because restart.yml compares modification times.
- name: Write the secondary cluster secret
  ansible.builtin.copy:
    content: "{{ zapfs_cluster_secret_secondary }}\n"
    dest: /etc/zapfs/credentials/cluster_secret_secondary
    mode: "0600"
  no_log: true
  when: zapfs_cluster_secret_secondary | length > 0 or common_secondary.stat.exists
