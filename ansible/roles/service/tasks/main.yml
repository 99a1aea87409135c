---
# Installs the secrets, settings and unit of one service. A running service is restarted by restart.yml, not here.
# service_name: server, manager, metadata, file or database; service_settings; service_credentials: names and values.
- name: Write the secrets
  ansible.builtin.copy:
    content: "{{ item.value }}\n"
    dest: /etc/zapfs/credentials/{{ item.key }}
    mode: "0600"
  loop: "{{ service_credentials | dict2items }}"
  loop_control:
    label: "{{ item.key }}"
  no_log: true
  when: service_known

- name: Write the settings
  ansible.builtin.template:
    src: settings.toml
    dest: /etc/zapfs/{{ service_name }}.toml
    group: "{{ 'zapfs' if service_has_secret_settings else 'root' }}"
    mode: "{{ '0640' if service_has_secret_settings else '0644' }}"
  no_log: "{{ service_has_secret_settings }}"
  when: service_known

- name: Install the unit
  ansible.builtin.copy:
    src: /opt/zapfs/.venv/share/zapfs/systemd/zapfs-{{ service_name }}.service
    dest: /etc/systemd/system/zapfs-{{ service_name }}.service
    remote_src: true
    mode: "0644"
  when: service_known
