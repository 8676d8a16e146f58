# The parley binary with BusyBox, whose shell runs the handlers. The image runs as an unprivileged
# user and has no package manager. See docs/operations/containers.md.
#
#   docker build -t parley .
#   docker run --rm -it --name node1 -v node1:/identity parley agent --identity /identity --join INVITATION
#   docker exec node1 parley info
#
# "parley ca invite node1" prints the invitation; docker-compose.yml creates a new cluster.
# For nodes on other machines, publish the port and advertise its address:
#
#   docker run -p 7946:7946 -p 7946:7946/udp ... parley agent --identity /identity --advertise HOST:7946

FROM golang:1.27 AS build
ENV CGO_ENABLED=0
WORKDIR /src
# The modules first: they change less often than the code, and the layer is kept.
COPY go.mod go.sum ./
RUN ["go", "mod", "download"]
COPY . .
RUN ["go", "build", "-trimpath", "-ldflags=-s -w", "-o", "/out/usr/local/bin/parley", "./cmd/parley"]

# The musl variant is statically linked, so the image has no shared libraries that could conflict
# with those of a derived image. The default variant ships glibc.
FROM busybox:1.37.0-musl
# The agent creates /run/parley for its control socket. The image must not contain that directory,
# because an agent that runs as another user, such as root, would reject its owner.
# The other directories are mount points in docker-compose.yml: a new volume inherits their owner.
RUN mkdir -p /run /data /identity/ca /identity/node1 /identity/node2 /identity/node3 && \
    chown -R 65532:65532 /run /data /identity
COPY --from=build /out/usr/local/bin/parley /usr/local/bin/parley
# A read-only container needs --tmpfs /run:uid=65532,gid=65532, and --tmpfs /tmp if handlers use it.
ENV XDG_RUNTIME_DIR=/run \
    PARLEY_BIND=0.0.0.0:7946
USER 65532:65532
# TCP carries all traffic. Gossip uses UDP if the network allows it.
EXPOSE 7946/tcp 7946/udp
# Healthy means ready, as on /readyz. --ready exits with 0 or 1 only; Docker reserves 2.
HEALTHCHECK --interval=5s --timeout=3s --start-period=10s --retries=3 CMD ["parley", "info", "--ready"]
# SIGTERM starts a graceful shutdown, so other nodes list this one as left instead of failed.
STOPSIGNAL SIGTERM
# As PID 1, parley reaps the processes that handlers leave behind, so the container needs no init.
ENTRYPOINT ["parley"]
CMD ["agent"]
