# A small image of the parley binary alone: no shell, no package manager, no root.
#
#   docker build -t parley .
#   docker run --rm -it --name node1 -v node1:/identity parley agent --identity /identity --join INVITATION
#   docker exec node1 parley info
#
# "parley ca invite node1" prints the invitation; docker-compose.yml begins a new cluster.
# For nodes on other machines, publish the one port and advertise where it is:
#
#   docker run -p 7946:7946 -p 7946:7946/udp ... parley agent --identity /identity --advertise HOST:7946

FROM golang:1.26 AS build
ENV CGO_ENABLED=0
WORKDIR /src
# The modules first: they change less often than the code, and the layer is kept.
COPY go.mod go.sum ./
RUN ["go", "mod", "download"]
COPY . .
RUN ["go", "build", "-trimpath", "-ldflags=-s -w", "-o", "/out/usr/local/bin/parley", "./cmd/parley"]
# Empty directories, for the image below: it has no mkdir.
WORKDIR /out/run
WORKDIR /out/data
WORKDIR /out/identity/ca
WORKDIR /out/identity/node1
WORKDIR /out/identity/node2
WORKDIR /out/identity/node3

FROM scratch
COPY --from=build /out/usr/local/bin/parley /usr/local/bin/parley
# The agent makes /run/parley, mode 0700, for its control socket; /run belongs to the user
# it runs as. In a read-only container put a tmpfs there: --tmpfs /run:uid=65532,gid=65532
COPY --from=build --chown=65532:65532 /out/run /run
# Where docker-compose.yml has the volumes of identities and data: a new volume belongs to the owner of
# the directory that it covers first.
COPY --from=build --chown=65532:65532 /out/identity /identity
COPY --from=build --chown=65532:65532 /out/data /data
ENV PATH=/usr/local/bin \
    XDG_RUNTIME_DIR=/run \
    PARLEY_BIND=0.0.0.0:7946
USER 65532:65532
# The one port of a node: TCP carries everything, and gossip uses UDP where that passes.
EXPOSE 7946/tcp 7946/udp
# Healthy means ready: the agent has joined, or has tried every seed once. --ready exits
# with 0 or 1 only; Docker reserves 2.
HEALTHCHECK --interval=5s --timeout=3s --start-period=10s --retries=3 CMD ["parley", "info", "--ready", "--handlers"]
# SIGTERM, docker stop's signal, lets the agent say goodbye: others see it left, not failed.
STOPSIGNAL SIGTERM
ENTRYPOINT ["parley"]
CMD ["agent"]
