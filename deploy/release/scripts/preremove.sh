#!/bin/sh
# Stops and disables the service when the package goes. During an upgrade the agent keeps running.
set -e

case "$1" in
  remove | 0) ;;
  *) exit 0 ;;
esac

if [ -d /run/systemd/system ]; then
  systemctl stop parley.service || true
fi
if command -v systemctl >/dev/null; then
  systemctl --quiet disable parley.service || true
fi
