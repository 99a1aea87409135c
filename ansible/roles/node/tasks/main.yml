---
- name: Install the packages
  ansible.builtin.include_tasks: packages.yml

- name: Prepare the disks
  ansible.builtin.include_role:
    name: disks

# The data of an earlier cluster, and the need for a restart, show only now.
- name: Compare the inventory with the cluster again
  ansible.builtin.include_tasks: plan.yml

- name: Create the cluster
  ansible.builtin.include_tasks: init.yml
  when: node_plan.founds and inventory_hostname == node_plan.leader

- name: Save the secrets
  ansible.builtin.include_tasks: secrets.yml
  when: inventory_hostname == node_plan.leader

# Restarts wait while a machine is down, so a replacement comes first.
- name: Replace the lost machine
  ansible.builtin.include_tasks: join.yml
  loop: "{{ node_plan.replacing }}"
  loop_control:
    loop_var: node_joiner

- name: Restart the machines that have a new release, one at a time
  ansible.builtin.command:
    # The command would wait for ever for a machine that cannot restart. Its output says why.
    argv: "{{ ['timeout', (30 * groups.nodes | length) ~ 'm', 'zapfs', 'admin', 'node', 'restart', '--wait'] + item + node_downtime }}"
  loop: "{{ node_plan.restarts }}"
  when: inventory_hostname == node_plan.leader
  changed_when: true

# Before the joins, so that a new cluster restarts only its first machine.
- name: Publish the shared settings
  ansible.builtin.include_tasks: configure.yml
  when: inventory_hostname == node_plan.leader and node_settings | length > 0

- name: Add the new machines, one at a time
  ansible.builtin.include_tasks: join.yml
  loop: "{{ node_plan.joining }}"
  loop_control:
    loop_var: node_joiner
