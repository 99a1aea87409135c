---
# ZapFS reads the files again when they change.
- name: Write the certificate and its key
  ansible.builtin.copy:
    content: "{{ item.value }}"
    dest: /etc/zapfs/tls/{{ item.key }}.pem
    owner: root
    group: zapfs
    mode: "0640"
  loop: "{{ {'key': tls_key, 'certificate': tls_certificate} | dict2items }}"
  loop_control:
    label: "{{ item.key }}"
  no_log: true
  when:
    - tls_here
    - not ansible_check_mode or common_in_use.stat.exists
