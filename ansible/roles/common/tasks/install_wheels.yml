---
# Installs the release from the wheelhouse. The host needs neither a compiler nor access to a package index.
- name: Inspect the wheelhouse
  ansible.builtin.include_tasks: wheelhouse.yml

- name: Check whether the release is installed
  ansible.builtin.stat:
    path: "{{ common_release_path }}/installed"
  register: common_installed

- name: Install the release
  when: not common_installed.stat.exists
  block:
    - name: Create directories
      ansible.builtin.file:
        path: "{{ item }}"
        state: directory
        mode: "0755"
      loop: [/opt/zapfs, /opt/zapfs/releases, "{{ common_release_path }}.wheels"]

    - name: Pack the wheels
      ansible.builtin.command:
        argv: [tar, --create, --file, "{{ common_archive }}", --directory, "{{ zapfs_wheelhouse }}", .]
      delegate_to: localhost
      become: false
      throttle: 1
      changed_when: false

    - name: Copy the wheels
      ansible.builtin.unarchive:
        src: "{{ common_archive }}"
        dest: "{{ common_release_path }}.wheels"
      when: not ansible_check_mode

    # --clear discards anything that an interrupted run left behind.
    - name: Create the virtual environment
      ansible.builtin.command:
        argv: ["{{ zapfs_python }}", -m, venv, --clear, "{{ common_release_path }}"]
      changed_when: true

    - name: Install the wheels
      ansible.builtin.command:
        argv:
          - "{{ common_release_path }}/bin/python"
          - -m
          - pip
          - install
          - --quiet
          - --disable-pip-version-check
          - --no-index
          - --find-links={{ common_release_path }}.wheels
          - zapfs[amqp,c-parser,kafka,nats,redis] # gateways may send events to any of these
      changed_when: true

    - name: Remove the wheels
      ansible.builtin.file:
        path: "{{ common_release_path }}.wheels"
        state: absent

    - name: Mark the release as complete
      ansible.builtin.copy:
        content: "{{ common_release }}\n"
        dest: "{{ common_release_path }}/installed"
        mode: "0644"
