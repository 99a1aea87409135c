# Applies state.toml in the directory STATE_DIR to the server of compose.yaml; see docs/reference/declared-state.md.
#   STATE_DIR=$PWD/state docker compose -f deploy/docker/compose.yaml -f deploy/docker/apply.yaml up -d
services:
  # Exits once the file is applied. It reads the root credentials from the server's volume.
  apply:
    image: ${ZAPFS_IMAGE:-zapfs}
    command: admin apply /state/state.toml --endpoint http://zapfs:8060
    volumes:
      - data:/data:ro
      - ${STATE_DIR:-./state}:/state:ro
    depends_on:
      zapfs: {condition: service_healthy}
    restart: on-failure:10
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
