#!/usr/bin/env bash
# Creates a stand-in for the golang image from the local Go toolchain, for machines that cannot
# reach an image registry. It contains the toolchain and, as a module proxy in a directory, the
# modules of go.mod. It has no shell and needs none.
#
#   golang-image.sh IMAGE LABEL
#
# Images that are built from it inherit LABEL, which identifies them for removal.
set -euo pipefail

image=${1:?usage: golang-image.sh IMAGE LABEL}
label=${2:?usage: golang-image.sh IMAGE LABEL}
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

if docker image inspect "$image" >/dev/null 2>&1; then
  echo "$image exists already" >&2
  exit 1
fi

root=$(mktemp -d)
trap 'chmod -R u+w "$root"; rm -rf "$root"' EXIT
mkdir -m 1777 "$root/tmp"
mkdir -p "$root/usr/local/go/pkg" "$root/goproxy"

# The toolchain: the commands, the tools and the standard library, without its tests.
goroot=$(go env GOROOT)
tar -C "$goroot" --exclude='*_test.go' --exclude=testdata -cf - \
  VERSION go.env bin src pkg/tool pkg/include | tar -C "$root/usr/local/go" -xf -

# The modules, laid out as a proxy serves them, MODULE/@v/VERSION.{info,mod,zip}: the
# zips of those in go.mod, and the small files of all, which the module graph is read from.
downloads=$(go env GOMODCACHE)/cache/download
{
  go mod download -json | awk -F'"' '/"Zip":/ {print $4}'
  find "$downloads" -path '*/@v/*' \( -name '*.mod' -o -name '*.info' \)
} | sed "s|^$downloads/||" | tar -C "$downloads" -cf - -T - | tar -C "$root/goproxy" -xf -

tar -C "$root" -cf - . | docker import \
  --change 'ENV PATH=/usr/local/go/bin HOME=/root GOPATH=/go' \
  --change 'ENV GOPROXY=file:///goproxy GOSUMDB=off GOTOOLCHAIN=local' \
  --change 'WORKDIR /go' \
  --change "LABEL $label=1" \
  - "$image" >/dev/null
