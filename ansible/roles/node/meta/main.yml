---
dependencies:
  - role: tls
