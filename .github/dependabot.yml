version: 2
updates:
  # The other modules build against this checkout, so one pull request must update a dependency in all of them.
  - package-ecosystem: gomod
    directories:
      - /
      - /bench
      - /bench/lab
      - /bench/serf
      - /examples/embed
      - /examples/grpc
      - /examples/raft
      - /otelparley
    schedule:
      interval: weekly
    commit-message:
      prefix: go.mod
    groups:
      modules:
        patterns: ["*"]

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    commit-message:
      prefix: ci
    groups:
      actions:
        patterns: ["*"]
