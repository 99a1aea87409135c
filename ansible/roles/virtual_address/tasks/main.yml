---
# Runs on all hosts, because a former load balancer would otherwise claim the address too.
- name: Release the virtual address
  ansible.builtin.include_tasks: release.yml
  when: not virtual_address_wanted

- name: Share the virtual address
  ansible.builtin.include_tasks: share.yml
  when: virtual_address_wanted
