---
dependencies:
  - role: zapfs
