#!/usr/bin/env bash
# Makes the image of a small Debian machine with systemd and without Go, and needs no image registry.
# It needs root and debootstrap. An image of that name that is there already is kept.
#
#   image.sh IMAGE
set -euo pipefail

image=${1:?usage: image.sh IMAGE}
if docker image inspect "$image" >/dev/null 2>&1; then
  exit 0
fi

root=$(mktemp -d)
trap 'rm -rf --one-file-system "$root"' EXIT
chmod 755 "$root"
# In a mount namespace of its own, a debootstrap that is interrupted leaves no mounts behind.
unshare --mount debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,sudo,man-db,bash-completion,procps,rpm,libpam-systemd,polkitd bookworm "$root"
rm -f "$root"/var/cache/apt/archives/*.deb
: >"$root/etc/machine-id" # each container draws its own
tar -C "$root" -cf - . | docker import - "$image"
