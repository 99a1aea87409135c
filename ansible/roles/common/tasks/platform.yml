---
# Refuses an unsupported host, and one on which the wheels of common_platform_wheels cannot be installed.
# raw, because modules need a Python that such a host may not have.
- name: Detect the operating system, CPU architecture and Python version
  ansible.builtin.raw: >-
    cat /etc/os-release; echo; echo "PROCESSOR=$(uname -m)"; echo "LIBC=$(getconf GNU_LIBC_VERSION)";
    {{ zapfs_python | quote }} -c "import sys; print('PYTHON=%d.%d' % sys.version_info[:2])"; true
  register: common_platform
  changed_when: false
  check_mode: false

- name: Fail on an unsupported platform
  zapfs_platform:
    host: "{{ common_platform.stdout_lines }}"
    runs_zapfs: "{{ common_runs_zapfs }}"
    has_package: "{{ zapfs_packages | length > 0 }}"
    wheels: "{{ common_platform_wheels | default([]) }}"
  check_mode: false
  changed_when: false
