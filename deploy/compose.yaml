# The cluster of topology.toml on one machine: three regions of three nodes and two routers, with
# TLS, access keys and encryption at rest. It requires Docker Engine 26 or later, for `subpath`.
# Under Podman, use podman-compose: with Docker Compose as its provider, Podman ignores `subpath`.
# docs/operations/install.md continues from these commands, which you run in this directory:
#
#   docker compose run --build --rm render
#   docker compose up --detach
#   docker compose run --rm admin cluster init --nodes 9
#   docker compose run --rm admin status
name: meridian

x-image: &image
  image: meridian
  # Only `render` builds the image. A registry's image of the same name would be unrelated.
  pull_policy: never

x-node: &node
  <<: *image
  command: ["serve", "--config", "/etc/meridian/node.toml"]
  restart: unless-stopped
  stop_grace_period: 30s
  ulimits:
    nofile: 65536

# A host's configuration, certificates and secrets.
x-host-files: &host-files
  type: volume
  source: rendered
  target: /etc/meridian
  read_only: true

services:
  render:
    image: meridian
    build:
      context: ..
      dockerfile: deploy/Containerfile
    profiles: ["tools"]
    command: ["deploy", "render", "/etc/meridian/topology.toml", "--out", "prod"]
    network_mode: none
    volumes:
      - ./topology.toml:/etc/meridian/topology.toml:ro
      - rendered:/var/lib/meridian

  us-east-1-a:
    <<: *node
    volumes:
      - <<: *host-files
        volume: { subpath: prod/hosts/10.1.0.11, nocopy: true }
      - us-east-1-a:/var/lib/meridian
      - us-east-1-archive:/mnt/archive
    networks:
      cluster:
        ipv4_address: 10.1.0.11

  us-east-1-b:
    <<: *node
    volumes:
      - <<: *host-files
        volume: { subpath: prod/hosts/10.1.0.12, nocopy: true }
      - us-east-1-b:/var/lib/meridian
      - us-east-1-archive:/mnt/archive
    networks:
      cluster:
        ipv4_address: 10.1.0.12

  us-east-1-c:
    <<: *node
    volumes:
      - <<: *host-files
        volume: { subpath: prod/hosts/10.1.0.13, nocopy: true }
      - us-east-1-c:/var/lib/meridian
      - us-east-1-archive:/mnt/archive
    networks:
      cluster:
        ipv4_address: 10.1.0.13

  eu-west-1-a:
    <<: *node
    volumes:
      - <<: *host-files
        volume: { subpath: prod/hosts/10.2.0.11, nocopy: true }
      - eu-west-1-a:/var/lib/meridian
      - eu-west-1-archive:/mnt/archive
    networks:
      cluster:
        ipv4_address: 10.2.0.11

  eu-west-1-b:
    <<: *node
    volumes:
      - <<: *host-files
        volume: { subpath: prod/hosts/10.2.0.12, nocopy: true }
      - eu-west-1-b:/var/lib/meridian
      - eu-west-1-archive:/mnt/archive
    networks:
      cluster:
        ipv4_address: 10.2.0.12

  eu-west-1-c:
    <<: *node
    volumes:
      - <<: *host-files
        volume: { subpath: prod/hosts/10.2.0.13, nocopy: true }
      - eu-west-1-c:/var/lib/meridian
      - eu-west-1-archive:/mnt/archive
    networks:
      cluster:
        ipv4_address: 10.2.0.13

  ap-northeast-1-a:
    <<: *node
    volumes:
      - <<: *host-files
        volume: { subpath: prod/hosts/10.3.0.11, nocopy: true }
      - ap-northeast-1-a:/var/lib/meridian
      - ap-northeast-1-archive:/mnt/archive
    networks:
      cluster:
        ipv4_address: 10.3.0.11

  ap-northeast-1-b:
    <<: *node
    volumes:
      - <<: *host-files
        volume: { subpath: prod/hosts/10.3.0.12, nocopy: true }
      - ap-northeast-1-b:/var/lib/meridian
      - ap-northeast-1-archive:/mnt/archive
    networks:
      cluster:
        ipv4_address: 10.3.0.12

  ap-northeast-1-c:
    <<: *node
    volumes:
      - <<: *host-files
        volume: { subpath: prod/hosts/10.3.0.13, nocopy: true }
      - ap-northeast-1-c:/var/lib/meridian
      - ap-northeast-1-archive:/mnt/archive
    networks:
      cluster:
        ipv4_address: 10.3.0.13

  router:
    <<: *node
    command: &router ["router", "--config", "/etc/meridian/router.toml", "--set", "state_file=/var/lib/meridian/router.json"]
    volumes:
      - <<: *host-files
        volume: { subpath: prod/hosts/10.0.0.10, nocopy: true }
      - router:/var/lib/meridian
    ports:
      - "127.0.0.1:8000:8000"
      - "127.0.0.1:8001:8001"
    networks:
      cluster:
        ipv4_address: 10.0.0.10

  router-2:
    <<: *node
    command: *router
    volumes:
      - <<: *host-files
        volume: { subpath: prod/hosts/10.0.0.11, nocopy: true }
      - router-2:/var/lib/meridian
    networks:
      cluster:
        ipv4_address: 10.0.0.11

  # `docker compose run --rm admin status`: the command line, inside the network of the nodes.
  admin:
    <<: *image
    profiles: ["tools"]
    entrypoint: ["/usr/bin/meridian", "admin"]
    command: ["status"]
    environment:
      MERIDIAN_CLUSTER: /var/lib/meridian/prod/cluster.json
      MERIDIAN_ADMIN_SECRET_FILE: /var/lib/meridian/prod/secrets/cluster.secret
    network_mode: service:router
    volumes:
      - rendered:/var/lib/meridian

networks:
  cluster:
    ipam:
      config:
        - subnet: 10.0.0.0/14

volumes:
  rendered:
  us-east-1-a:
  us-east-1-b:
  us-east-1-c:
  us-east-1-archive:
  eu-west-1-a:
  eu-west-1-b:
  eu-west-1-c:
  eu-west-1-archive:
  ap-northeast-1-a:
  ap-northeast-1-b:
  ap-northeast-1-c:
  ap-northeast-1-archive:
  router:
  router-2:
