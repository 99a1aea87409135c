---
# The files are only the input of the last task, which finds out whether the cluster changes.
- name: Write the certificate
  ansible.builtin.include_role:
    name: tls
    apply:
      changed_when: false
  vars:
    tls_here: "{{ node_has_certificate }}"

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
