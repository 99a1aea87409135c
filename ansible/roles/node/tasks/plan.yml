---
# Sets node_plan.
- name: Inspect the hosts
  ansible.builtin.command:
    argv: "{{ ['sh', '-s', '--'] + node_devices }}"
    stdin: "{{ lookup('ansible.builtin.file', 'inspect.sh') }}"
  register: node_found
  changed_when: false

- name: Find a member of the cluster
  zapfs_nodes:
    facts: "{{ node_facts }}"
    known_from: "{{ zapfs_secrets_file if zapfs_vault.zapfs_iam_master_key is defined else '' }}"
    lost: "{{ node_lost }}"
  register: node_start
  changed_when: false

- name: Finish an interrupted init or join
  ansible.builtin.command: zapfs node join
  when: inventory_hostname in node_start.unfinished
  changed_when: true

- name: List the machines
  ansible.builtin.command: zapfs admin node list --json
  register: node_listed
  until: node_listed.rc == 0 and (node_listed.stdout | from_json).machines | length > 0
  retries: 30
  delay: 4
  changed_when: false
  when: inventory_hostname == node_start.leader and not node_start.founds

- name: Plan the changes
  zapfs_nodes:
    facts: "{{ node_facts }}"
    lost: "{{ node_lost }}"
    listing: "{{ {} if node_start.founds else hostvars[node_start.leader].node_listed.stdout | from_json }}"
    release: "{{ (node_package[0] | basename).split('_')[1] }}"
    addresses: "{{ dict(groups.nodes | zip(zapfs_cluster.nodes)) }}"
  register: node_plan
  changed_when: false
