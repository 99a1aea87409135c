---
# Reloads common_service if one of common_files has changed since its last reload. A handler would be lost if the run
# were interrupted after the change.
- name: Reload a service whose files have changed
  ansible.builtin.shell:
    cmd: |
      stamp=/var/cache/zapfs-loaded-{{ common_service }}
      for file in {{ common_files | join(' ') }}; do
          if [ $file -nt $stamp ]; then
              systemctl try-reload-or-restart {{ common_service }} && touch $stamp && echo reloaded
              exit
          fi
      done
  register: common_reloaded
  changed_when: common_reloaded.stdout == 'reloaded'
