#!/bin/sh
# Issues or renews the identities of the pods, and writes the files of their Secret to ./secret.
# Keep ./ca: it has the authority's key, which does not go into the cluster.
set -eu
umask 077
replicas=${1:?usage: identities.sh REPLICAS}
mkdir -p secret issued
for i in $(seq 0 $((replicas - 1))); do
  parley ca issue --init --ca ca --out issued "parley-$i"
  cp "issued/parley-$i/node.crt" "secret/parley-$i.crt"
  cp "issued/parley-$i/node.key" "secret/parley-$i.key"
done
cp issued/parley-0/ca.crt issued/parley-0/gossip.key secret
if [ -e ca/revoked ]; then cp ca/revoked secret; else echo '# none' >secret/revoked; fi
if [ -e ca/policy ]; then
  cp ca/policy secret
  echo 'the policy applies only if parley.yaml mounts it like the file "revoked"' >&2
fi
