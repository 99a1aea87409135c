---
- name: Deploy a single database
  ansible.builtin.include_tasks: single.yml
  when: not database_replicated

- name: Deploy a database member
  ansible.builtin.include_tasks: member.yml
  when: database_replicated
