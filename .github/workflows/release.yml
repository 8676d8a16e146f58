# A tag such as v1.2.3 passes the gate, is built, and becomes a GitHub release with its files.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/gate.yml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
          cache: false
      - run: make release VERSION="$GITHUB_REF_NAME"
      - run: sudo apt-get update && sudo apt-get install -y python3-build python3-setuptools python3-wheel
      - run: deploy/release/clients.sh "$GITHUB_REF_NAME" dist
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: dist
          if-no-files-found: error

  # Only this job may write, and it runs none of the repository's code.
  publish:
    needs: [gate, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
      - run: sha256sum -c SHA256SUMS
      - name: Make the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          tag=$GITHUB_REF_NAME
          pages=$GITHUB_SERVER_URL/$GH_REPO/blob/$tag
          flags=(--verify-tag --title "Parley ${tag#v}" --notes "[What changed]($pages/CHANGELOG.md), and [how to install]($pages/docs/start/install.md).")
          if [[ $tag == *-* ]]; then
            flags+=(--prerelease)
          fi
          gh release create "$tag" "${flags[@]}" ./*
