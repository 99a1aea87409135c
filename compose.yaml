# `docker compose up` in this directory starts a single server; see docs/reference/containers.md.
# This is deploy/docker/compose.yaml with other relative paths. Older versions of Compose cannot include a file.
name: zapfs

services:
  zapfs:
    image: ${ZAPFS_IMAGE:-zapfs}
    build:
      context: .
      dockerfile: deploy/docker/Dockerfile
    environment:
      ZAPFS_SHUTDOWN_TIMEOUT_S: 30
      ZAPFS_ADMIN_BIND: 0.0.0.0:8060
      # The S3 address in the console's links. The default is a space, which means unset, because podman-compose 1.0
      # does not substitute an empty default.
      ZAPFS_PUBLIC_S3_URL: "${ZAPFS_PUBLIC_S3_URL:- }"
      ZAPFS_SERVER_BACKUP_TO: "${ZAPFS_SERVER_BACKUP_TO:- }"
      ZAPFS_SERVER_BACKUP_METADATA_ONLY: "${ZAPFS_SERVER_BACKUP_METADATA_ONLY:-false}"
      ZAPFS_SERVER_BACKUP_INTERVAL_S: "${ZAPFS_SERVER_BACKUP_INTERVAL_S:-86400}"
      ZAPFS_BACKUP_ACCESS_KEY: "${ZAPFS_BACKUP_ACCESS_KEY:-not-set}"
    secrets: [backup_secret_key]
    ports:
      - "${S3_PORT:-8082}:8082"
      - "${CONSOLE_ADDRESS:-127.0.0.1}:${CONSOLE_PORT:-8060}:8060"
    volumes:
      - data:/data
    restart: unless-stopped
    stop_grace_period: 45s
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

volumes:
  data:

secrets:
  backup_secret_key: {file: "${BACKUP_SECRET_FILE:-./deploy/docker/no-secret}"}
