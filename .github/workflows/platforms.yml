# Smoke tests on the other systems for which binaries are released. The gate only compiles for them.
name: platforms

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

jobs:
  smoke:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-15, windows-2025]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    env:
      CGO_ENABLED: "0" # as in a release
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - run: go test -tags integration -count=1 ./test/smoke
      - name: Run the tests that need Windows
        if: ${{ runner.os == 'Windows' && !cancelled() }}
        shell: bash
        run: |
          names=$(git grep -hoP '^func \KTest\w+' -- '*_windows_test.go' | paste -sd'|')
          go test -count=1 -v -run "^($names)\$" ./cmd/internal/handler/...
