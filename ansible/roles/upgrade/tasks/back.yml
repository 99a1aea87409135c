---
- name: Read why the new release did not start
  ansible.builtin.command:
    argv: [journalctl, "_SYSTEMD_UNIT=zapfs-{{ upgrade_service }}.service", --output=cat, --lines=1]
  register: upgrade_reason
  changed_when: false

- name: Start the previous release
  ansible.builtin.include_tasks: start.yml
  vars:
    upgrade_take: "{{ upgrade_before.stdout }}"

# The previous release refuses to start on data that a newer one has migrated, and does not modify it.
- name: Keep the new release active
  ansible.builtin.file:
    src: "{{ upgrade_release }}"
    path: /opt/zapfs/.venv
    state: link
  when: upgrade_started.msg is defined

- name: Stop the upgrade
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }}: zapfs-{{ upgrade_service }} does not start with {{ upgrade_release | basename }}: {{ upgrade_reason.stdout }}.
      {{ 'It also fails to start with' if upgrade_started.msg is defined else 'It was rolled back to' }} {{ upgrade_before.stdout | basename }}.
      The remaining hosts were not changed
