---
# The files are only the input of the last task, which finds out whether the cluster changes.
- name: Write the certificate and its key
  ansible.builtin.copy:
    content: "{{ tls_key if item == 'key' else tls_certificate }}"
    dest: /etc/zapfs/tls/{{ item }}.pem
    mode: "0600"
  loop: [key, certificate]
  no_log: true
  changed_when: false
  when: node_has_certificate

- name: Write the settings
  ansible.builtin.template:
    src: settings.toml
    dest: "{{ node_settings_file }}"
    mode: "0600"
  diff: false
  changed_when: false

- name: Run zapfs node configure
  ansible.builtin.command:
    argv: "{{ ['zapfs', 'node', 'configure', node_settings_file] + node_downtime }}"
  register: node_configured
  changed_when: "'Version %d ' % node_plan.settings_version not in node_configured.stdout"
