---
- name: Find the package
  ansible.builtin.include_tasks: find_package.yml

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ common_package.files[0].path }}"
    dest: /var/cache/zapfs.deb
    mode: "0644"

- name: Compare the package with the installed one
  ansible.builtin.include_tasks: compare_packages.yml
  vars:
    common_compared: [zapfs]

- name: Install the package
  when: common_same.rc | default(0) != 0
  block:
    - name: Update the package lists
      ansible.builtin.apt:
        update_cache: true
        cache_valid_time: 86400

    # The playbooks activate the release, and restart the services in their own order.
    - name: Run apt-get, which can also reinstall a version # noqa: command-instead-of-module
      ansible.builtin.command: apt-get install --yes --reinstall --allow-downgrades --no-install-recommends /var/cache/zapfs.deb
      environment:
        DEBIAN_FRONTEND: noninteractive
        NEEDRESTART_SUSPEND: "1"
        ZAPFS_INSTALL_ONLY: "1"
      changed_when: true

- name: Find the directory of the package's release
  ansible.builtin.command: realpath --canonicalize-missing /opt/zapfs/package
  register: common_packaged
  changed_when: false
  check_mode: false

- name: Record the release directory
  ansible.builtin.set_fact:
    common_release_path: "{{ common_packaged.stdout }}"
