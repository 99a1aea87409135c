---
- name: Fail if the run is limited
  ansible.builtin.fail:
    msg: this playbook must change all hosts of the cluster, so run it without --limit and --check
  when: ansible_limit is defined or ansible_check_mode
