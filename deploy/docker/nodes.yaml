# Three nodes on one machine, with a load balancer. Each container runs all roles of a machine (docs/reference/cluster.md).
#   docker build -f deploy/docker/Dockerfile --target node -t zapfs-node .
#   docker compose -f deploy/docker/nodes.yaml up -d
# S3 is on port 8082, and the web console at http://127.0.0.1:8060/. To print the root credentials:
#   docker compose -f deploy/docker/nodes.yaml exec node-1 cat /data/node/manager/secrets/root-credentials
#
# The first node writes two join tokens into a shared volume. Their presence also keeps it from creating a second
# cluster if its own volume is lost.
name: zapfs-nodes

x-node: &node
  image: ${ZAPFS_NODE_IMAGE:-zapfs-node}
  environment:
    ZAPFS_DEVICES: /data/device
    # The nodes share the memory, CPUs and disk of one machine.
    ZAPFS_DATABASE_MEMORY: 256MiB
    ZAPFS_WORKERS: 1
    ZAPFS_RAFT_ELECTION_MS: 1000
    ZAPFS_PUBLIC_S3_URL: ${ZAPFS_PUBLIC_S3_URL:-http://127.0.0.1:8082}
    ZAPFS_TRUSTED_PROXIES: 172.29.82.10/32
  restart: unless-stopped
  stop_grace_period: 2m
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  node-1:
    <<: *node
    hostname: node-1
    command: node init --foreground --tokens-to /tokens
    volumes: ["node-1:/data", "tokens:/tokens"]
    networks: {nodes: {ipv4_address: 172.29.82.11}}
    ports: ["${CONSOLE_ADDRESS:-127.0.0.1}:${CONSOLE_PORT:-8060}:8060"]
  node-2:
    <<: *node
    hostname: node-2
    command: node join --foreground --token-file /tokens/token-1
    volumes: ["node-2:/data", "tokens:/tokens"]
    networks: {nodes: {ipv4_address: 172.29.82.12}}
  node-3:
    <<: *node
    hostname: node-3
    command: node join --foreground --token-file /tokens/token-2
    volumes: ["node-3:/data", "tokens:/tokens"]
    networks: {nodes: {ipv4_address: 172.29.82.13}}
  balancer:
    image: ${HAPROXY_IMAGE:-docker.io/library/haproxy:3.2}
    restart: unless-stopped
    volumes: ["./nodes-haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    networks: {nodes: {ipv4_address: 172.29.82.10}}
    ports: ["${S3_ADDRESS:-127.0.0.1}:${S3_PORT:-8082}:8082"]

# A machine's address is part of its identity, so the addresses are fixed.
networks:
  nodes:
    ipam: {config: [{subnet: 172.29.82.0/24}]}

volumes:
  node-1:
  node-2:
  node-3:
  tokens:
