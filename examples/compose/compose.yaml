# Three nodes with TLS on one machine. See docs/containers.md, which also builds the image.
name: dqlite

x-node: &node
  image: dqlite
  restart: unless-stopped
  env_file: tls.env
  environment:
    DQLITE_DIR: /var/lib/dqlite
    DQLITE_MEMBERS: &members db-1:9001,db-2:9001,db-3:9001
    DQLITE_CLUSTER: *members # for `docker compose exec`
  depends_on:
    certificates: { condition: service_completed_successfully }

services:
  certificates: # creates them on the first start
    image: dqlite
    entrypoint: [sh, -c]
    command: ["[ -e /etc/dqlite/cluster.pem ] || luadqlite certificates /etc/dqlite --name db.example"]
    volumes: ["keys:/etc/dqlite"]
  db-1:
    <<: *node
    command: node --address db-1:9001
    volumes: ["db-1:/var/lib/dqlite", "keys:/etc/dqlite:ro"]
  db-2:
    <<: *node
    command: node --address db-2:9001
    volumes: ["db-2:/var/lib/dqlite", "keys:/etc/dqlite:ro"]
  db-3:
    <<: *node
    command: node --address db-3:9001
    volumes: ["db-3:/var/lib/dqlite", "keys:/etc/dqlite:ro"]

volumes: { keys: {}, db-1: {}, db-2: {}, db-3: {} }
