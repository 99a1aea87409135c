---
- name: Run zapfs node add-disk
  ansible.builtin.command:
    argv: "{{ ['zapfs', 'node', 'add-disk'] + node_devices }}"
  register: node_added
  throttle: 1
  changed_when: "'is now device' in node_added.stdout"
  when: inventory_hostname in node_plan.adding_disks
