---
# Sets node_plan. Members that are stopped are started, because only a running cluster lists its machines.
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
    lost: "{{ lost | default('') }}"
  register: node_start
  changed_when: false

- name: Finish an interrupted init or join
  ansible.builtin.command: zapfs node join
  when: "'member' in node_found.stdout_lines and 'enabled' not in node_found.stdout_lines"
  changed_when: true

- name: Start the members
  ansible.builtin.systemd_service:
    name: zapfs-node
    state: started
  when: "'member' in node_found.stdout_lines"

- name: List the machines
  ansible.builtin.command: zapfs admin node list --json
  register: node_listed
  until: node_listed.rc == 0
  retries: 30
  delay: 4
  changed_when: false
  when: inventory_hostname == node_start.leader and not node_start.founds

- name: Plan the changes
  zapfs_nodes:
    facts: "{{ node_facts }}"
    lost: "{{ lost | default('') }}"
    listing: "{{ {} if node_start.founds else hostvars[node_start.leader].node_listed.stdout | from_json }}"
    addresses: "{{ dict(groups.nodes | zip(zapfs_cluster.nodes)) }}"
  register: node_plan
  changed_when: false
