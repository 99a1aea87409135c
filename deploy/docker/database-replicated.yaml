# The database of cluster.yaml if .env contains DATABASE=replicated: three members, of which any one can fail.
x-member: &member
  image: ${ZAPFS_DATABASE_IMAGE:-zapfs-database}
  environment:
    ZAPFS_DATABASE_MEMBERS: database:3306,database-2:3306,database-3:3306
    ZAPFS_DATABASE_BIND: 0.0.0.0
    ZAPFS_DATABASE_MEMORY: ${DATABASE_MEMORY:-256MiB}
    CONVERT_DATABASE: ${CONVERT_DATABASE:-false}
  secrets: [cluster_secret, cluster_secret_secondary, database_password]
  restart: unless-stopped
  stop_grace_period: 2m
  read_only: true
  tmpfs: [/tmp, /data]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  database: *member
  other-member: *member
  # Settings of the services that connect to the database.
  client:
    image: ${ZAPFS_IMAGE:-zapfs}
    environment: {ZAPFS_METADATA_VERIFY_MEMBERS: "true"}
