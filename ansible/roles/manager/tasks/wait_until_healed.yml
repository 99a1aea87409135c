---
# Waits until all copies and fragments are in place, so that another file host can go offline.
- name: Wait until all data has full redundancy
  ansible.builtin.command:
    argv: [/opt/zapfs/.venv/bin/zapfs, admin, cluster, status, --json]
  environment: "{{ manager_admin }}"
  register: manager_status
  changed_when: false
  until: manager_status.rc == 0 and (manager_status.stdout | from_json).healed
  retries: "{{ manager_heal_minutes * 20 }}"
  delay: 3
  failed_when: false

- name: Fail if redundancy was not restored
  ansible.builtin.fail:
    msg: >-
      The cluster has not regained full redundancy after {{ manager_heal_minutes }} minutes:
      {{ (manager_status.stdout | from_json).not_healed_because | join('; ') if manager_status.rc == 0 else manager_status.stderr }}
  when: manager_status.rc != 0 or not (manager_status.stdout | from_json).healed
