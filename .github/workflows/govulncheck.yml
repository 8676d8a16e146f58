# Fails if the library or the program calls code with a known vulnerability. It is separate from the gate, because a new
# report can make it fail without any change to Parley.
name: govulncheck

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "43 5 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  govulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true # as in release.yml, because the standard library is checked too
      - run: go run golang.org/x/vuln/cmd/govulncheck@v1.11.0 ./...
