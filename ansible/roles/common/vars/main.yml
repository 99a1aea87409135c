---
# Set once release.yml has inspected the wheelhouse. Any change to the wheels is a new release, even with the same
# version.
common_version: "{{ (common_wheels.files | map(attribute='path') | map('basename') | select('match', 'zapfs-') | first).split('-')[1] }}"
common_release: "{{ common_version }}-{{ (common_wheels.files | map(attribute='checksum') | sort | join | hash('sha1'))[:8] }}"
common_release_path: /opt/zapfs/releases/{{ common_release }}
common_archive: "{{ zapfs_wheelhouse | realpath }}.tar"
common_runs_zapfs: >-
  {{ group_names | intersect(['managers', 'file_hosts', 'gateways', 'servers']) | length > 0 or zapfs_cluster.has_nodes and 'nodes' in group_names
  or 'database' in group_names and groups.database | length > 1 }}
