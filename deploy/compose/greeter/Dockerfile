# An application image in which an agent runs the application as a handler.
# See docs/operations/containers.md for instructions.

# Any base image with sh works.
FROM busybox:1.37.0-musl
COPY --from=parley /usr/local/bin/parley /usr/local/bin/parley
WORKDIR /app
COPY agent.toml greet.sh ./
RUN chmod -R a+rX /app && mkdir /data && chown 1000:1000 /data
USER 1000:1000
ENV PARLEY_DATA_DIR=/data PARLEY_IDENTITY=/data/identity
HEALTHCHECK --interval=5s CMD ["parley", "info", "--ready"]
ENTRYPOINT ["parley"]
CMD ["agent", "--config", "/app/agent.toml", "--retry-join", "node1,node2,node3"]
