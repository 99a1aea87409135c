# How public projects run MinIO, restated as arguments of `podman run`. Credentials and host names are our own.
#   run: options, IMAGE and the command.     env: variables, without MINIO_.     keys: the credential variables.
#   health: the check, with its start period, interval and timeout in seconds, and its retries.
#   init: the script of the client's container; it starts with the server unless `waits` is set.
#   inside: a script that runs in the server's container.
#   buckets: must exist afterwards.     public: readable anonymously.     user: the application's key and secret.
#   ephemeral: the data is in no volume.     unsupported: the message with which the script fails.
milvus:
  run: -v ./minio:/minio_data IMAGE minio server /minio_data
  keys: &old [ACCESS_KEY, SECRET_KEY]
  health: [&live "curl -f http://localhost:9000/minio/health/live", 0, 30, 20, 3]
loki:
  run: -v ./minio:/data --entrypoint sh IMAGE -euc 'mkdir -p /data/loki-data /data/loki-ruler && minio server /data'
  keys: *old
  env: {PROMETHEUS_AUTH_TYPE: public, UPDATE: "off"}
  health: [*live, 0, 15, 20, 5]
  buckets: [loki-data, loki-ruler]
penpot:
  run: -v data:/mnt/data IMAGE minio server /mnt/data --console-address :9001
clickhouse:
  run: -v data:/data1 -v ./certs:/certs IMAGE server --console-address 127.0.0.1:19001 --address :9001 --certs-dir /certs /data1-1
  env: {PROMETHEUS_AUTH_TYPE: public}
  port: 9001
  ephemeral: true
duckdb:
  run: -v ./data:/data -v ./root:/root/.minio IMAGE server /data --console-address :9001
  env: {REGION_NAME: eu-west-1, DOMAIN: minio, ACCESS_KEY: admin, SECRET_KEY: password}
  init: |
    until mc config host add s $TARGET; do sleep 1; done
    mc admin user add s app app-secret; mc admin user list s; mc admin user info s app
    mc admin policy set s readwrite user=app
    for name in closed open; do mc rb --force s/$name; mc mb s/$name; mc policy get s/$name; done
    mc policy set download s/open
    head -c 20M /dev/urandom >/large; mc cp /large s/closed/presigned/large
    curl -sf "$(mc share download s/closed/presigned/large | sed -n 's/^Share: //p')" | cmp - /large
  buckets: [closed, open]
  public: [open]
  user: app:app-secret
langfuse:
  run: -v data:/data --entrypoint sh IMAGE -c 'mkdir -p /data/langfuse && minio server --address :9000 --console-address :9001 /data'
  health: [mc ready local, 1, 1, 5, 5]
  buckets: [langfuse]
mimir:
  run: -v data:/data --entrypoint= IMAGE sh -c 'mkdir -p /data/mimir && minio server --quiet /data'
  buckets: [mimir]
posthog:
  run: -v data:/data --entrypoint sh IMAGE -c 'mkdir -p /data/posthog && minio server --address :19000 --console-address :19001 /data'
  port: 19000
  buckets: [posthog]
gitea:
  run: IMAGE
  ephemeral: true
ente:
  run: -v data:/data IMAGE server /data --address :3200 --console-address :3201
  port: 3200
  inside: until mc alias set s $TARGET 2>/dev/null; do sleep 0.5; done; cd /data; mc mb -p first; mc mb -p second
  buckets: [first, second]
velero:
  run: -v data:/storage -v config:/config IMAGE server /storage --config-dir=/config
  keys: *old
  init: mc --config-dir=/config config host add s $TARGET; mc --config-dir=/config mb -p s/velero
  buckets: [velero]
supabase-storage:
  run: IMAGE server --console-address :9001 /data
  env: {DOMAIN: minio}
  health: ["timeout 5s bash -c ':> /dev/tcp/127.0.0.1/9000'", 0, 5, 20, 10]
  waits: true
  init: mc alias set s $TARGET; mc mb s/storage; mc mb s/warehouse--table-s3; mc policy set public s/warehouse--table-s3
  buckets: [storage, warehouse--table-s3]
  public: [warehouse--table-s3]
  ephemeral: true
mlflow:
  run: &usual -v data:/data IMAGE server /data --console-address :9001
  health: [*live, 0, 5, 3, 20]
  waits: true
  init: mc alias set s $TARGET; mc mb --ignore-existing s/mlflow
  buckets: [mlflow]
iceberg:
  run: IMAGE server /data --console-address :9001
  env: {DOMAIN: minio}
  init: |
    until /usr/bin/mc config host add s $TARGET; do sleep 1; done
    mc rm -r --force s/warehouse || true
    mc mb s/warehouse; mc anonymous set public s/warehouse
  buckets: [warehouse]
  public: [warehouse]
  ephemeral: true
trino:
  run: IMAGE server --address 0.0.0.0:4566 --console-address 0.0.0.0:4567 /data
  keys: *old
  port: 4566
  ephemeral: true
plane:
  run: -v data:/export IMAGE server /export --console-address :9090
laravel-sail:
  run: -v data:/data/minio IMAGE minio server /data/minio --console-address :8900
  health: [*live, 0, 30, 5, 3]
ragflow:
  run: -v data:/data IMAGE server --console-address :9001 /data
  env: {USER: admin, PASSWORD: password, PORT: 9000, CONSOLE_PORT: 9001}
  health: [*live, 0, 30, 20, 3]
testcontainers-java: # its early releases wait for a line of MinIO's log instead, and do not work
  run: IMAGE server --console-address :9001 /data
  health: [*live, 0, 1, 1, 60]
  ephemeral: true
testcontainers-python:
  run: IMAGE server /data --address :9000
  keys: *old
  health: [*live, 0, 1, 1, 60]
  ephemeral: true
xtreme1:
  run: -v data:/bitnami/minio/data IMAGE
  env: {DEFAULT_BUCKETS: "xtreme1:download"}
  health: ["curl -sf http://minio:9000/minio/health/ready", 10, 10, 10, 10]
  buckets: [xtreme1]
  public: [xtreme1]
lakekeeper:
  run: IMAGE
  env: {API_PORT_NUMBER: 9000, CONSOLE_PORT_NUMBER: 9001, SCHEME: http, DEFAULT_BUCKETS: examples}
  health: ["mc ls local '|' grep examples", 15, 2, 10, 2]
  buckets: [examples]
  ephemeral: true
lobechat:
  run: >-
    -v ./data:/etc/minio/data --entrypoint /bin/sh IMAGE -c 'minio server /etc/minio/data --address :9000 --console-address :9001 &
    until curl -s localhost:9000/minio/health/live; do sleep 1; done; mc alias set s $TARGET; mc mb s/lobe; wait'
  env: {API_CORS_ALLOW_ORIGIN: "*", PORT: 9000, LOBE_BUCKET: lobe}
  buckets: [lobe]
la-suite-docs:
  run: --user 1000 -v ./own:/data --entrypoint= IMAGE minio server --console-address :9001 /data
  health: [mc ready local, 0, 1, 20, 300]
  waits: true
  init: mc alias set s $TARGET; mc mb --ignore-existing s/media; mc version enable s/media
  buckets: [media]
risingwave:
  run: >-
    -v data:/data --entrypoint /bin/sh IMAGE -ec 'mkdir -p /data/hummock; /usr/bin/docker-entrypoint.sh "$0" "$@"'
    server --address 0.0.0.0:9301 --console-address 0.0.0.0:9400 /data
  env: {CI_CD: 1, PROMETHEUS_AUTH_TYPE: public, PROMETHEUS_URL: "http://prometheus:9500", DOMAIN: minio}
  port: 9301
  health: ["bash -c 'echo GET >/dev/tcp/127.0.0.1/9301'", 0, 1, 5, 5]
  buckets: [hummock]
tempo:
  run: --entrypoint sh IMAGE -euc 'mkdir -p /data/tempo && /opt/bin/minio server /data --console-address :9001'
  keys: *old
  buckets: [tempo]
  ephemeral: true
starrocks:
  run: --entrypoint sh IMAGE -c 'mkdir -p /minio_data/starrocks && minio server /minio_data --console-address :9001'
  health: [mc ready local, 0, 5, 5, 5]
  init: |
    until mc ls minio; do sleep 0.5; done
    mc alias set s $TARGET; mc admin user svcacct add --access-key app --secret-key app-secret s admin
  buckets: [starrocks]
  user: app:app-secret
  ephemeral: true
label-studio:
  run: -v data:/data IMAGE server /data --console-address :9009
  env: {PROMETHEUS_AUTH_TYPE: public, PROMETHEUS_URL: "http://prometheus:9090"}
typebot:
  run: -v data:/data IMAGE server /data
  init: mc config host add s $TARGET; mc mb s/typebot; mc anonymous set public s/typebot/public
  buckets: [typebot]
  public: [typebot]
sitespeed:
  run: *usual
  env: {REGION: motown}
  init: |
    mc alias set s $TARGET; mc mb --ignore-existing --region=motown s/results
    mc ilm rule add --expire-days 30 s/results; mc anonymous set download s/results
    mc admin config set s compression extensions=.html
  unsupported: "`mc admin config` is not in"
  buckets: [results]
  public: [results]
