# Ottla on a laptop: docker compose -f deploy/compose.yaml up --build
# Clients on this machine use localhost:9092, other containers of this file ottla:19092.
#
# With --profile sinks there is a worker for connectors (REST on localhost:8083) beside it, an S3 server (s3:8333 for the worker,
# localhost:8333 here, any key) and OpenSearch (opensearch:9200). Make a bucket first; docs/pipelines/workers.md says what connectors take:
#   curl -X PUT localhost:8333/archive
#   curl -X PUT localhost:8083/connectors/archive/config -H 'Content-Type: application/json' -d '{"connector.class": "S3SinkConnector", ...}'
name: ottla
services:
  ottla:
    image: ottla:0.3.0
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    environment:
      KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:9092,DOCKER://0.0.0.0:19092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9092,DOCKER://ottla:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,DOCKER:PLAINTEXT
      KAFKA_OTTLA_MEMORY_BYTES: "805306368"
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:9644:9644"]
    volumes: ["ottla:/var/lib/ottla"]
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    mem_limit: 1g
    stop_grace_period: 60s
    restart: unless-stopped

  connect:
    profiles: [sinks]
    image: ottla:0.3.0
    command: [connect-distributed, /etc/ottla/connect.properties]
    depends_on: { ottla: { condition: service_healthy } }
    ports: ["127.0.0.1:8083:8083"]
    volumes: ["./docker/connect.properties:/etc/ottla/connect.properties:ro", "connect:/var/lib/ottla"]
    tmpfs: [/tmp]
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    mem_limit: 1g
    # The image's asks a broker.
    healthcheck: { disable: true }
    stop_grace_period: 60s
    restart: unless-stopped

  s3:
    profiles: [sinks]
    # Exactly-once delivery needs a server that honours If-None-Match. The tests run this version.
    image: chrislusf/seaweedfs:4.18
    # With its IAM API enabled, it rejects every request until a user is configured.
    command: server -master.telemetry=false -s3 -s3.iam=false -dir=/data
    ports: ["127.0.0.1:8333:8333"]
    volumes: ["s3:/data"]

  opensearch:
    profiles: [sinks]
    image: opensearchproject/opensearch:3.0.0
    environment:
      discovery.type: single-node
      DISABLE_SECURITY_PLUGIN: "true"
      OPENSEARCH_JAVA_OPTS: -Xms512m -Xmx512m
    ports: ["127.0.0.1:9200:9200"]
    volumes: ["opensearch:/usr/share/opensearch/data"]

volumes:
  ottla:
  connect:
  s3:
  opensearch:
