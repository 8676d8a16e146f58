#!/usr/bin/env bash
# Creates a stand-in for the official busybox:*-musl image from Debian's package busybox-static,
# for machines that cannot reach an image registry.
#
#   busybox-image.sh IMAGE LABEL
#
# Like the official image, it has hard links to one static binary in /bin, /usr/bin/env, and /tmp,
# but no /run, /var/run, /lib or user 65532. Debian's build has fewer applets, and its shell can run
# them without searching PATH.
set -euo pipefail

image=${1:?usage: busybox-image.sh IMAGE LABEL}
label=${2:?usage: busybox-image.sh IMAGE LABEL}

if docker image inspect "$image" >/dev/null 2>&1; then
  echo "$image exists already" >&2
  exit 1
fi

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
umask 022
chmod 755 "$root"
mkdir -p "$root"/{bin,dev,etc,home,usr/bin,usr/sbin,var}
mkdir -m 700 "$root/root"
mkdir -m 1777 "$root/tmp"

cp "$(command -v busybox)" "$root/bin/busybox"
for applet in $(busybox --list); do
  [ "$applet" = busybox ] || ln "$root/bin/busybox" "$root/bin/$applet"
done
ln -s ../../bin/env "$root/usr/bin/env"
printf '%s\n' root:x:0:0:root:/root:/bin/sh nobody:x:65534:65534:nobody:/home:/bin/false >"$root/etc/passwd"
printf '%s\n' root:x:0: nobody:x:65534: >"$root/etc/group"

tar -C "$root" --owner=0 --group=0 -cf - . | docker import \
  --change 'ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' \
  --change 'CMD ["sh"]' \
  --change "LABEL $label=1" \
  - "$image" >/dev/null
