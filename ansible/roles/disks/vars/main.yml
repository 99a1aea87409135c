---
disks_all: "{{ (disks_found.stdout | from_json).blockdevices }}"
disks_blank: >-
  {{ disks_all | selectattr('type', 'eq', 'disk') | rejectattr('children', 'defined') | rejectattr('fstype') | rejectattr('pttype')
  | rejectattr('size', 'eq', '0B') | selectattr('mountpoints', 'in', [[], [none]]) | map(attribute='path') | join(', ') | default('none', true) }}
disks_tag: "{{ dict(disks_tags.stdout_lines | select | map('split', '=', 1)) }}"
