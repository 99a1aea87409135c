---
- name: Write the certificate
  ansible.builtin.include_role:
    name: tls
  vars:
    tls_here: "{{ zapfs_tls | bool }}"

- name: Write the settings
  ansible.builtin.template:
    src: settings.toml
    dest: "{{ node_settings_file }}"
    mode: "0600"
  diff: false

- name: Run zapfs node configure
  ansible.builtin.command:
    argv: "{{ ['zapfs', 'node', 'configure', node_settings_file] + ['--allow-downtime'] * node_plan.is_incomplete }}"
  register: node_configured
  changed_when: "'Version %d ' % node_plan.settings_version not in node_configured.stdout"
