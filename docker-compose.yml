# Three nodes on one private network, each with an address of its own, and with an identity
# that proves its name:
#
#   docker compose up --build -d
#   docker compose exec node1 parley members
#   docker compose exec node1 parley send node3 "hello"
#   docker compose logs node3
#   docker compose run --rm authority ca list
#
# The nodes need only the port 7946 of each other, and publish none.
#
# To add a node, copy the service node2 and its two volumes. Add the name to the command and the
# volumes of "authority", and its directory to the Dockerfile. Then run "down" and "up --build".

x-program: &program
  build: .
  networks: [mesh]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *program
  # A node reads its invitation only while it has no identity. It retries the seeds whenever it is
  # alone, so the nodes may start in any order.
  command: ["agent", "--retry-join", "file:/identity/invitation", "--retry-join", "node1,node2,node3"]
  depends_on:
    authority: {condition: service_completed_successfully}
  # After any number of crashes, and after a reboot. With unless-stopped, one "docker kill -s HUP"
  # would count as a manual stop, and disable all later restarts.
  restart: always
  # 5 s above --grace, which is 40 s for an agent with handlers. An idle agent exits sooner.
  stop_grace_period: 45s
  tmpfs:
    - /run:uid=65532,gid=65532,size=1m # the control socket
    - /tmp:mode=1777,size=64m # the temporary files of handlers
  environment:
    PARLEY_IDENTITY: /identity
    PARLEY_DATA_DIR: /data # the outbox, the inbox, maps and the remembered members

services:
  # Runs first, and ends. The first time, it makes the authority, the identity of node1 and an
  # invitation for each other node. A node sees its own volume only, and none that of the authority.
  authority:
    <<: *program
    command: ["init", "--setup", "--seed", "node1", "--out", "/identity", "node1", "node2", "node3"]
    environment:
      PARLEY_CA_CA: /identity/ca
      PARLEY_IDENTITY: /identity/node1
      PARLEY_CA_JOIN: node1,node2,node3 # for "run authority ca ..."
    volumes:
      - ca:/identity/ca
      - node1:/identity/node1
      - node2:/identity/node2
      - node3:/identity/node3

  node1:
    <<: *node
    hostname: node1
    volumes: ["node1:/identity", "node1-data:/data"]

  node2:
    <<: *node
    hostname: node2
    volumes: ["node2:/identity", "node2-data:/data"]

  # With --print, this node acknowledges and logs the messages for which it has no listener.
  node3:
    <<: *node
    hostname: node3
    command: ["agent", "--retry-join", "file:/identity/invitation", "--retry-join", "node1,node2,node3", "--print", "on"]
    volumes: ["node3:/identity", "node3-data:/data"]

networks:
  mesh: {}

volumes:
  ca: {}
  node1: {}
  node2: {}
  node3: {}
  node1-data: {}
  node2-data: {}
  node3-data: {}
