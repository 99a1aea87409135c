# Applies state.toml in the directory STATE_DIR to the cluster of cluster.yaml; see docs/reference/declared-state.md.
#   STATE_DIR=$PWD/state docker compose -f deploy/docker/cluster.yaml -f deploy/docker/cluster-apply.yaml up -d
services:
  # Exits once the file is applied.
  apply:
    image: ${ZAPFS_IMAGE:-zapfs}
    command: admin apply /state/state.toml --endpoint http://gateway-1:8085
    secrets: [root_access_key, root_secret_key]
    volumes:
      - ${STATE_DIR:-./state}:/state:ro
    depends_on:
      gateway-1: {condition: service_healthy}
    restart: on-failure:10
    read_only: true
    tmpfs: [/tmp, /data]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
