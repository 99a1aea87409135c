# The database of cluster.yaml in projects that were created with release 0.2.0 or earlier: one MariaDB server.
# docs/reference/containers.md describes how to convert it to three members.
services:
  database:
    image: ${MARIADB_IMAGE:-docker.io/library/mariadb:11.8}
    command: --max-connections=500
    environment:
      MARIADB_DATABASE: zapfs
      MARIADB_USER: zapfs
      MARIADB_PASSWORD_FILE: /run/secrets/mariadb_password
      MARIADB_ROOT_PASSWORD_FILE: /run/secrets/mariadb_root_password
      MARIADB_ROOT_HOST: localhost
      MARIADB_AUTO_UPGRADE: 1
    secrets: [mariadb_password, mariadb_root_password]
    restart: unless-stopped
    stop_grace_period: 2m

  # Takes the place of the other members, and starts no container.
  other-member:
    image: ${MARIADB_IMAGE:-docker.io/library/mariadb:11.8}
    deploy: {replicas: 0}

  # Settings of the services that connect to the database.
  client:
    image: ${ZAPFS_IMAGE:-zapfs}
