---
# Every play starts here. This validates the inventory and sets zapfs_cluster, which describes it to the other roles.
- name: Check the inventory
  zapfs_inventory:
  register: zapfs_cluster
  check_mode: false
  changed_when: false
