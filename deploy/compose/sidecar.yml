# Adds an application and its agent, in separate containers, to the cluster of docker-compose.yml.
# See docs/operations/containers.md for instructions.

x-unprivileged: &unprivileged
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: always

services:
  shop-agent:
    <<: *unprivileged
    image: parley
    command: ["agent", "--socket-group", "65532", "--retry-join", "node1,node2,node3"]
    environment: {PARLEY_DATA_DIR: /data, PARLEY_IDENTITY: /data/identity}
    networks: [mesh]
    volumes: ["shop-data:/data", "shop-socket:/run/parley"]

  shop:
    <<: *unprivileged
    image: parley # replace the image and the command with your application's
    command: ["listen", "--wait", "--topic", "order", "--exec", "sed 's/^/ordered /'"]
    user: "1000:1000"
    group_add: ["65532"] # the agent's --socket-group
    volumes: ["shop-socket:/run/parley:ro"]

volumes:
  shop-data: {}
  shop-socket: # belongs to the agent's user, whichever container starts first
    driver_opts: {type: tmpfs, device: tmpfs, o: "uid=65532,gid=65532,mode=755,size=1m"}
