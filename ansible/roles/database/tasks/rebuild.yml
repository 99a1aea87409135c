---
- name: Wait for the other members
  ansible.builtin.include_tasks: wait_for_others.yml

- name: Stop the member
  ansible.builtin.systemd_service:
    name: zapfs-database
    state: stopped

# The directory can be a mount point, so only its contents move.
- name: Move the old data aside
  ansible.builtin.shell:
    cmd: |
      set -e
      test -d {{ database_dir | quote }} || exit 0
      old=$(mktemp --directory {{ database_home }}/replaced-XXXXXX)
      find {{ database_dir | quote }} -mindepth 1 -maxdepth 1 ! -name lost+found -exec mv --target-directory="$old" {} +
      echo "$old"
  register: database_old
  changed_when: true

- name: Start the empty member
  ansible.builtin.systemd_service:
    name: zapfs-database
    state: started

- name: Wait until the member has copied the database
  ansible.builtin.include_tasks: wait.yml

- name: Show the location of the old data
  ansible.builtin.debug:
    msg: "The member is synced. You can delete its old data, {{ database_old.stdout }} on {{ inventory_hostname }}"
  when: database_old.stdout | length > 0
