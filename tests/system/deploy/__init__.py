"""Installation with pip, Ansible and Helm, and the manual's examples."""
