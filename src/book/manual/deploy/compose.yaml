# Three nodes in Raft mode. Copy this file to the repository's root, and follow "Containers" in
# src/book/manual/operations.md.

x-node: &node
  build: {context: ., dockerfile: src/book/manual/deploy/kvstore.dockerfile}
  # This file has the password. The variables below override it.
  env_file: kvstore.env
  environment:
    - KVSTORE_RAFT=1
    - KVSTORE_CLUSTER=shop
    - KVSTORE_BOOTSTRAP_EXPECT=3
    - KVSTORE_MAX_CONNECTIONS=1000
    - KVSTORE_PEER=node1.kvstore.internal:8080,node2.kvstore.internal:8080,node3.kvstore.internal:8080
  # A stopped container has no DNS record. With a short name or a search domain, its peers could
  # then find a stranger under that name.
  dns_search: .
  # Docker restarts a node even after SHUTDOWN, so stop it with `docker compose stop`. The policy
  # `on-failure` would not start the node after a reboot.
  restart: unless-stopped
  stop_grace_period: 15s
  # Each connection needs a thread. The default limit can be about 1,100 on a machine of 1 GB.
  pids_limit: 12000

# Keep 127.0.0.1 in `ports`. Without it, Docker opens the ports on every interface, even behind a
# firewall such as ufw.
services:
  node1:
    <<: *node
    command: --advertise node1.kvstore.internal:8080
    networks: {default: {aliases: [node1.kvstore.internal]}}
    volumes: ["node1:/data"]
    ports: ["127.0.0.1:8080:8080"]
  node2:
    <<: *node
    command: --advertise node2.kvstore.internal:8080
    networks: {default: {aliases: [node2.kvstore.internal]}}
    volumes: ["node2:/data"]
    ports: ["127.0.0.1:8081:8080"]
  node3:
    <<: *node
    command: --advertise node3.kvstore.internal:8080
    networks: {default: {aliases: [node3.kvstore.internal]}}
    volumes: ["node3:/data"]
    ports: ["127.0.0.1:8082:8080"]

volumes:
  node1:
  node2:
  node3:
