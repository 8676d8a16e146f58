#!/bin/sh
# Says what stays. Not even a purge deletes the identity or stored messages, which cannot be made again here.
# The user stays as well, so that no later user gets its number and with it those files.
set -e

case "$1" in
  remove | purge | 0) ;;
  *) exit 0 ;;
esac

if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi
if [ "$1" = remove ]; then
  exit 0 # dpkg keeps the configuration, too
fi
if [ -d /etc/parley/ca ]; then
  echo "parley: kept the cluster's authority in /etc/parley/ca; move it to another machine if the cluster stays"
fi
if [ -d /etc/parley/identity ]; then
  echo "parley: kept the node's identity in /etc/parley/identity; delete it if the node is gone for good"
fi
if [ -d /var/lib/parley ]; then
  echo "parley: kept the stored messages in /var/lib/parley; delete them if the node is gone for good"
fi
