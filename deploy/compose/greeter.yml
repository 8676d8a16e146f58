# Adds the application in greeter/ to the cluster of docker-compose.yml.
# See docs/operations/containers.md for instructions.

services:
  greeter:
    build: deploy/compose/greeter # relative to docker-compose.yml
    networks: [mesh]
    volumes: ["greeter-data:/data"]
    tmpfs: ["/tmp:mode=1777,size=64m"] # the control socket and temporary files
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: always
    stop_grace_period: 45s

volumes:
  greeter-data: {}
