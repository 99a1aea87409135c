# A cluster on one machine: three managers, three file hosts, two gateways, the database and a load balancer.
#   deploy/docker/make-secrets
#   docker compose -f deploy/docker/cluster.yaml up -d
# S3 is on port 8082, and the web console at http://127.0.0.1:8060/. The root credentials are in deploy/docker/secrets.
#
# make-secrets gives a new project three database members and TLS between its nodes, in the file .env. Without that file,
# the project has one MariaDB server and no TLS, as in release 0.2.0.
#
# Managers and file hosts can start in any order. None waits for another to be healthy, because a manager becomes
# healthy only when a majority of managers is running.
name: zapfs-cluster

x-node: &node
  image: ${ZAPFS_IMAGE:-zapfs}
  environment: &environment
    ZAPFS_MANAGERS: manager-1:8050,manager-2:8050,manager-3:8050
    ZAPFS_ADMIN_BIND: 0.0.0.0:8060
    ZAPFS_OPS_BIND: 0.0.0.0:8085
    ZAPFS_DEVICES: /data/device
    ZAPFS_NODE_TLS: ${ZAPFS_NODE_TLS:-off}
    # The managers share CPUs and a disk with all other services, so a slow manager must not be mistaken for a failed
    # one.
    ZAPFS_RAFT_ELECTION_MS: 1000
    ZAPFS_SHUTDOWN_TIMEOUT_S: 30
  restart: unless-stopped
  stop_grace_period: 45s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-manager: &manager
  <<: *node
  environment:
    <<: *environment
    ZAPFS_PUBLIC_S3_URL: ${ZAPFS_PUBLIC_S3_URL:-http://127.0.0.1:8082}
  secrets: [cluster_secret, cluster_secret_secondary, iam_master_key, root_access_key, root_secret_key]

x-file: &file
  <<: *node
  secrets: [cluster_secret, cluster_secret_secondary]

x-gateway: &gateway
  <<: *node
  environment: &gateway-environment
    <<: *environment
    # The container engine assigns the load balancer's address. Any peer in these networks can claim any client address,
    # so never publish a gateway's port, and attach no other container to this project's network.
    ZAPFS_TRUSTED_PROXIES: 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16
    ZAPFS_DATABASE_BACKUP_TO: ${ZAPFS_DATABASE_BACKUP_TO:-/backups}
    # A space means unset, because podman-compose 1.0 does not substitute an empty default.
    ZAPFS_SERVER_BACKUP_TO: "${ZAPFS_SERVER_BACKUP_TO:- }"
    ZAPFS_SERVER_BACKUP_METADATA_ONLY: "${ZAPFS_SERVER_BACKUP_METADATA_ONLY:-false}"
    ZAPFS_SERVER_BACKUP_INTERVAL_S: "${ZAPFS_SERVER_BACKUP_INTERVAL_S:-86400}"
    ZAPFS_BACKUP_ACCESS_KEY: "${ZAPFS_BACKUP_ACCESS_KEY:-not-set}"
  secrets: [backup_secret_key, cluster_secret, cluster_secret_secondary, iam_master_key, metadata_url]
  depends_on:
    migration: {condition: service_completed_successfully}

services:
  manager-1:
    <<: *manager
    command: manager --node-id manager-1 --advertise manager-1:8050 --bootstrap
    volumes: ["manager-1:/data"]
    ports: ["${CONSOLE_ADDRESS:-127.0.0.1}:${CONSOLE_PORT:-8060}:8060"]
  manager-2:
    <<: *manager
    command: manager --node-id manager-2 --advertise manager-2:8050 --join-manager manager-1:8050
    volumes: ["manager-2:/data"]
  manager-3:
    <<: *manager
    command: manager --node-id manager-3 --advertise manager-3:8050 --join-manager manager-1:8050
    volumes: ["manager-3:/data"]

  file-1:
    <<: *file
    command: file --node-id file-1 --advertise file-1:8081
    volumes: ["file-1:/data"]
  file-2:
    <<: *file
    command: file --node-id file-2 --advertise file-2:8081
    volumes: ["file-2:/data"]
  file-3:
    <<: *file
    command: file --node-id file-3 --advertise file-3:8081
    volumes: ["file-3:/data"]

  # Exits once the devices of all file hosts have been added. Later runs change nothing.
  devices:
    <<: *manager
    command: admin cluster add-devices --waiting file-1 file-2 file-3 --endpoint http://manager-1:8060
    tmpfs: [/tmp, /data]
    restart: on-failure

  # Exits once the schema migration for this release is complete.
  migration:
    <<: *node
    command: migrate --data-dir /tmp
    extends: {file: "database-${DATABASE:-single}.yaml", service: client}
    secrets: [cluster_secret, cluster_secret_secondary, metadata_url]
    tmpfs: [/tmp, /data]
    restart: on-failure
    depends_on: [database]

  # The node id is a variable, because `zapfs backup restore` in the container needs it too.
  gateway-1:
    <<: *gateway
    extends: {file: "database-${DATABASE:-single}.yaml", service: client}
    environment: {<<: *gateway-environment, ZAPFS_NODE_ID: gateway-1}
    command: metadata --advertise gateway-1:8082
    volumes: ["gateway-1:/data", "database-backups:/backups"]
  gateway-2:
    <<: *gateway
    extends: {file: "database-${DATABASE:-single}.yaml", service: client}
    environment: {<<: *gateway-environment, ZAPFS_NODE_ID: gateway-2}
    command: metadata --advertise gateway-2:8082
    volumes: ["gateway-2:/data", "database-backups:/backups"]

  # Stores all object names.
  database:
    extends: {file: "database-${DATABASE:-single}.yaml", service: database}
    environment: {ZAPFS_ADVERTISE: "database:3306"}
    volumes: ["database:/var/lib/mysql"]
  database-2:
    extends: {file: "database-${DATABASE:-single}.yaml", service: other-member}
    environment: {ZAPFS_ADVERTISE: "database-2:3306"}
    volumes: ["database-2:/var/lib/mysql"]
  database-3:
    extends: {file: "database-${DATABASE:-single}.yaml", service: other-member}
    environment: {ZAPFS_ADVERTISE: "database-3:3306"}
    volumes: ["database-3:/var/lib/mysql"]

  balancer:
    image: ${HAPROXY_IMAGE:-docker.io/library/haproxy:3.2}
    ports:
      - "${S3_PORT:-8082}:8082"
    volumes:
      - ./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro
    restart: unless-stopped

volumes:
  manager-1:
  manager-2:
  manager-3:
  file-1:
  file-2:
  file-3:
  gateway-1:
  gateway-2:
  database:
  database-2:
  database-3:
  database-backups:

secrets:
  backup_secret_key: {file: "${BACKUP_SECRET_FILE:-./no-secret}"}
  cluster_secret: {file: ./secrets/cluster_secret}
  # An empty file, except while the cluster secret is being rotated.
  cluster_secret_secondary: {file: "${SECONDARY_SECRET_FILE:-./no-secret}"}
  database_password: {file: ./secrets/mariadb_password}
  iam_master_key: {file: ./secrets/iam_master_key}
  metadata_url: {file: ./secrets/metadata_url}
  root_access_key: {file: ./secrets/root_access_key}
  root_secret_key: {file: ./secrets/root_secret_key}
  mariadb_password: {file: ./secrets/mariadb_password}
  mariadb_root_password: {file: ./secrets/mariadb_root_password}
