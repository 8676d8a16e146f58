#!/bin/sh
# An upgrade restarts a running agent; a first install starts nothing, since the agent needs an identity.
set -e

case "$1" in
  configure) upgrade=${2:+yes} ;; # dpkg passes the previous version
  1) upgrade= ;;
  [2-9]) upgrade=yes ;;
  abort-*) exit 0 ;;
esac

# Debian's wrapper, if present, respects the administrator's policy-rc.d.
invoke=$(command -v deb-systemd-invoke || echo systemctl)

for file in /usr/local/bin/parley /etc/systemd/system/parley.service; do
  if [ -f "$file" ]; then
    echo "parley: $file takes precedence over the package's file; remove it if it is left from a manual install" >&2
  fi
done

if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
  if [ -n "$upgrade" ]; then
    # The restart returns when the agent is ready. A handler that cannot start must not block the package manager for ever.
    timeout 10m "$invoke" try-restart parley.service </dev/null ||
      echo 'parley: the agent is not ready after its restart; see "systemctl status parley" before you upgrade another machine' >&2
  fi
fi

if [ ! -e /etc/parley/identity ] && [ -z "$upgrade" ]; then
  cat <<'END'
Parley is installed. To run a node as a service:
  1. To create a cluster, list this node first and then the others:
       sudo parley init --setup NAME [NAME...]
     Or join an existing cluster with an invitation from "parley ca invite NAME":
       sudo parley agent --setup --join INVITATION
  2. sudo systemctl enable --now parley
See /usr/share/doc/parley/docs/operations/deployment.md for details.
END
fi
