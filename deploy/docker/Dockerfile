# One image for all ZapFS roles. From the repository root: docker build -f deploy/docker/Dockerfile -t zapfs .
# The image for database members also contains MariaDB: add --target database, and use -t zapfs-database.
# The image for `zapfs node` contains MariaDB too: add --target node, and use -t zapfs-node.
# The image that replaces MinIO's images: add --target minio, and use -t zapfs-minio.
# Any Debian-based image works as the base, with or without Python:
# --build-arg BASE=docker.io/library/python:3.14-slim-bookworm
ARG BASE=docker.io/library/debian:12-slim

# Debian's Python is fully optimized, as is the Python of the official images. /data is also writable by group 0,
# because OpenShift runs containers as an arbitrary user in that group. A new volume inherits the owner of its mount
# point, so the usual ones of MinIO's Compose files exist too. Their health checks need curl or wget. The
# official Python images have no compiled standard library, so every process would compile it again.
FROM ${BASE} AS python
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl wget \
        $(command -v python3 >/dev/null || echo python3) \
    && rm -rf /var/lib/apt/lists/* /var/cache/apt/* /var/log/apt /var/log/dpkg.log \
    && python3 -c "import compileall, os; compileall.compile_dir(os.path.dirname(os.__file__), quiet=2)" \
    && groupadd --gid 10001 zapfs \
    && useradd --uid 10001 --gid zapfs --home-dir /tmp --no-create-home --shell /usr/sbin/nologin zapfs \
    && install --directory --owner=zapfs --group=root --mode=0770 /data /backups /export /data1 /data2 /data3 /data4

# gunicorn's HTTP parser is distributed as C source.
FROM python AS build
RUN apt-get update \
    && apt-get install --yes --no-install-recommends gcc libc6-dev \
        $([ "$(command -v python3)" != /usr/bin/python3 ] || echo python3-dev python3-venv)
RUN python3 -m venv /build && python3 -m venv --without-pip /opt/zapfs/.venv
WORKDIR /src
COPY requirements.txt .
# Two packages contain 26 MB of debugging symbols. Strip only those: strip breaks libraries that were patched for a
# wheel.
RUN /build/bin/pip --python /opt/zapfs/.venv/bin/python install --no-cache-dir --requirement requirements.txt \
    && cd /opt/zapfs/.venv/lib/python3*/site-packages && strip --strip-debug zstandard/*.so _awscrt*.so
COPY . .
# The extras (20 MB) are included because they cannot be added at run time.
RUN /build/bin/pip --python /opt/zapfs/.venv/bin/python install --no-cache-dir --constraint requirements.txt \
    '.[amqp,c-parser,kafka,nats,redis]'

FROM python AS zapfs
COPY --from=build /opt/zapfs /opt/zapfs
COPY deploy/docker/mc /usr/bin/mc
RUN chmod 0755 /usr/bin/mc && ln --symbolic /opt/zapfs/.venv/bin/zapfs /usr/bin/minio
LABEL org.opencontainers.image.title="ZapFS" \
      org.opencontainers.image.description="An S3-compatible object store" \
      org.opencontainers.image.licenses="Apache-2.0"
# S3 and the cluster ports listen on all addresses of the container. The admin API and the operations port listen on
# loopback unless configured otherwise. Each file in /run/secrets supplies the setting of the same name. The shutdown
# timeout is below the 10 s after which container engines send SIGKILL.
ENV PATH=/opt/zapfs/.venv/bin:$PATH \
    PYTHONDONTWRITEBYTECODE=1 \
    CREDENTIALS_DIRECTORY=/run/secrets \
    HEALTH_URL_FILE=/tmp/zapfs-health \
    ZAPFS_DATA_DIR=/data \
    ZAPFS_RAFT_DIR=/data/raft \
    ZAPFS_S3_BIND=0.0.0.0:8082 \
    ZAPFS_BLOB_BIND=0.0.0.0:8081 \
    ZAPFS_GRPC_BIND=0.0.0.0:8050 \
    ZAPFS_RAFT_BIND=0.0.0.0:8051 \
    ZAPFS_SHUTDOWN_TIMEOUT_S=7
USER 10001:10001
WORKDIR /tmp
VOLUME /data
EXPOSE 8082
# The start period ends with the first success. It must cover the rebuild of an index on a full hard disk.
HEALTHCHECK --interval=30s --timeout=10s --start-period=168h CMD ["zapfs", "health"]
ENTRYPOINT ["zapfs"]
CMD ["server"]

# Replaces minio/minio, minio/mc and bitnami/minio (docs/reference/minio.md). Like MinIO's, it starts as root in /, its sh is bash,
# and it has no health check, which an init container would never pass. The server gives up root where it can.
FROM zapfs AS minio
USER root
COPY deploy/docker/as-minio /opt/zapfs/as-minio
RUN chmod 0755 /opt/zapfs/as-minio /root \
    && ln --symbolic --force bash /bin/sh \
    && for name in /usr/bin/minio /usr/bin/mc /usr/bin/docker-entrypoint.sh /opt/bin/minio \
        /opt/bitnami/scripts/minio/entrypoint.sh /opt/bitnami/scripts/minio/run.sh /opt/bitnami/minio-client/bin/mc; do \
        mkdir --parents "${name%/*}" && ln --symbolic --force /opt/zapfs/as-minio "$name" || exit; done
WORKDIR /
EXPOSE 9000 9001
HEALTHCHECK NONE
ENTRYPOINT ["/usr/bin/docker-entrypoint.sh"]
CMD []

# MariaDB's official image also works as the base, and already has these programs. The user and the volume are the same
# as in that image, so that a single server's volume can be converted. Debian's package creates a database in the
# volume's directory, which must not be copied into new volumes.
FROM zapfs AS database
USER root
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends --no-upgrade \
        mariadb-server galera-4 mariadb-backup socat openssl iproute2 \
    && rm -rf /var/lib/apt/lists/* /var/cache/apt/* /var/log/apt /var/log/dpkg.log \
    && find /var/lib/mysql -mindepth 1 -delete \
    && install --directory --owner=999 --group=root --mode=0770 /var/lib/mysql
COPY deploy/docker/start_database.py /opt/zapfs/start_database.py
RUN chmod 0644 /opt/zapfs/start_database.py
USER 999:999
VOLUME /var/lib/mysql
EXPOSE 3306
HEALTHCHECK --interval=30s --timeout=15s --start-period=168h CMD ["zapfs", "database", "members", "--local"]
ENTRYPOINT ["python3", "/opt/zapfs/start_database.py"]
CMD ["/var/lib/mysql"]

# All roles of a machine, for `zapfs node --foreground` (nodes.yaml). It has the programs of the stage above.
FROM database AS node
USER root
RUN install --directory --owner=zapfs --group=root --mode=0770 /tokens
ENV ZAPFS_DATA_DIR=/data/node
USER 10001:10001
EXPOSE 8060
HEALTHCHECK --interval=30s --timeout=10s --start-period=168h CMD ["zapfs", "health"]
ENTRYPOINT ["zapfs"]
CMD ["node", "run"]

# The last stage is the default target.
FROM zapfs
