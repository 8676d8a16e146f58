# "make nightly" each night: the gate and the long runs, with a random seed that the log names.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      seed:
        description: PARLEY_TEST_SEED, to repeat a run
        required: false

permissions:
  contents: read

env:
  PARLEY_TEST_SEED: ${{ inputs.seed }}
  PARLEY_TEST_RESULTS: results

jobs:
  nightly:
    runs-on: ubuntu-24.04
    container: # as in gate.yml
      image: golang:1.27-bookworm
      options: --privileged --init
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # test/released builds released commits
          persist-credentials: false
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run --nightly -compose -packages
      - uses: actions/upload-artifact@v6
        with:
          name: results-nightly
          path: results
          overwrite: true

  # These two steps need a Docker engine, which the container above lacks.
  containers:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - run: sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: sudo apt-get update && sudo apt-get install -y debian-archive-keyring
      - run: sudo env "PATH=$PATH" CI=true PARLEY_TEST_RESULTS=results .ci/run --nightly compose packages
      - uses: actions/upload-artifact@v6
        with:
          name: results-containers
          path: results
          overwrite: true

  # Fails if the jobs above left out a step or a test.
  audit:
    needs: [nightly, containers]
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
      - run: .ci/run --nightly audit
