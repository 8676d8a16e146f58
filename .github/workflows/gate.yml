# The gate of .ci/run, on each push and pull request.
name: gate

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call: # release.yml runs it on a tag

permissions:
  contents: read

env:
  PARLEY_TEST_RESULTS: results

jobs:
  gate:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: lint, steps: format shell workflows seeds vet staticcheck clients_lint portable }
          - { name: test, steps: test simulations }
          - { name: race, steps: race }
          - { name: processes, steps: build processes tutorial chaos }
          - { name: compatibility, steps: examples_of_release released clients }
    runs-on: ubuntu-24.04
    # As root on Debian the gate installs its tools. Tests make network namespaces, which needs the privileges.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # test/released builds released commits
          persist-credentials: false
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      # A cache cannot be updated, so each commit restores the latest one and saves a new one.
      - uses: actions/cache@v4
        with:
          path: |
            /go/pkg/mod
            ~/.cache/go-build
            ~/.cache/staticcheck
            ~/.cache/parley-releases
            ~/.cache/parley-ci/mypy
          key: gate-${{ matrix.name }}-${{ hashFiles('**/go.sum') }}-${{ github.sha }}
          restore-keys: gate-${{ matrix.name }}-${{ hashFiles('**/go.sum') }}-
      - run: .ci/run tools ${{ matrix.steps }}
      - uses: actions/upload-artifact@v6
        with:
          name: results-${{ matrix.name }}
          path: results
          overwrite: true

  # Fails if the jobs above failed, or left out a step or a test.
  audit:
    needs: gate
    if: ${{ !cancelled() }} # a skipped job would count as a passed check
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/download-artifact@v7
        with:
          pattern: results-*
          merge-multiple: true
          path: results
      - run: .ci/run audit
