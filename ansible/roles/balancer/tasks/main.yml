---
- name: Install HAProxy
  ansible.builtin.include_role:
    name: common
    tasks_from: packages
  vars:
    common_packages: [haproxy]

- name: Write the certificate and its key
  ansible.builtin.copy:
    content: "{{ tls_certificate }}{{ tls_key }}"
    dest: /etc/haproxy/zapfs.pem
    mode: "0600"
  no_log: true
  when: zapfs_tls | bool and balancer_known and not zapfs_cluster.has_nodes

- name: Write the HAProxy configuration
  ansible.builtin.template:
    src: "{{ 'haproxy-nodes.cfg' if zapfs_cluster.has_nodes else 'haproxy.cfg' }}"
    dest: /etc/haproxy/haproxy.cfg
    mode: "0644"
    validate: haproxy -c -f %s
  when: balancer_known

- name: Start HAProxy
  ansible.builtin.systemd_service:
    name: haproxy
    state: started
    enabled: true
  when: balancer_known

- name: Load a changed configuration before keepalived checks it
  ansible.builtin.include_role:
    name: common
    tasks_from: reload
  vars:
    common_service: haproxy
    common_files: [/etc/haproxy/haproxy.cfg, /etc/haproxy/zapfs.pem]
  when: balancer_known
