# Three nodes on one private network, each with an address of its own, and with an identity
# that proves its name:
#
#   docker compose up --build -d
#   docker compose exec node1 parley members
#   docker compose exec node1 parley send node3 "hello"
#   docker compose logs node3
#
# The nodes need only the port 7946 of each other, and publish none.
#
# One node more: a service like node3 with a volume of its own, its name in the command and the
# volumes of "identities", and its directory in the Dockerfile.

x-program: &program
  build: .
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *program
  command: ["agent"]
  depends_on:
    identities: {condition: service_completed_successfully}
  networks: [mesh]
  # Keep the limit. An agent whose name another node has taken exits with 10, and Docker cannot
  # exempt one exit code: with unlimited restarts the two would evict each other for ever.
  restart: on-failure:5
  # A node says goodbye on SIGTERM and lets what it accepted drain.
  stop_grace_period: 15s
  tmpfs:
    - /run:uid=65532,gid=65532,size=1m
  environment:
    PARLEY_IDENTITY: /identity
    # The nodes may start in any order: a node retries these seeds whenever it is alone.
    # It is healthy once it has joined another node, or has tried them all.
    PARLEY_RETRY_JOIN: node1,node2,node3

services:
  # Runs first, and ends: makes an authority, once, and a certificate for each node, which is
  # renewed with every "up". A node sees its own volume only, and none that of the authority.
  identities:
    <<: *program
    command: ["ca", "issue", "--init", "--ca", "/identity/ca", "--out", "/identity", "node1", "node2", "node3"]
    network_mode: none
    volumes:
      - ca:/identity/ca
      - node1:/identity/node1
      - node2:/identity/node2
      - node3:/identity/node3

  node1:
    <<: *node
    hostname: node1
    volumes: ["node1:/identity"]

  node2:
    <<: *node
    hostname: node2
    volumes: ["node2:/identity"]

  node3:
    <<: *node
    hostname: node3
    volumes: ["node3:/identity"]

networks:
  mesh: {}

volumes:
  ca: {}
  node1: {}
  node2: {}
  node3: {}
