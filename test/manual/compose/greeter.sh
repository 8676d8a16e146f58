#!/usr/bin/env bash
# Checks the guide's first layout: the binary copied into an application's image.
# shellcheck source=test/manual/compose/page.sh
. "$(dirname "$0")/page.sh"

follow "Add your application"
follow "Copy Parley into your image"

quietly compose up --detach --force-recreate greeter
eventually "a new container keeps the node's identity" prints "hello Ada" parley node1 request --topic greet greeter Ada
image=$(inspect greeter '{{.Image}}')
quietly docker stop --time 10 "$(container greeter)"
quietly prints 0 inspect greeter '{{.State.ExitCode}}' || fail "the agent was killed"
ok "an idle agent exits within Docker's default timeout"

# The guide uses this image in workers.yaml, so run it with that manifest's user, mounts and arguments.
mapfile -t args < <(sed -nE 's/\$\(POD_NAME\)/worker-1/; s/\$\(POD_IP\)/0.0.0.0/; s/parley\.\$\(POD_NAMESPACE\)\.svc/node1/
  s/^ +- (agent|--.*)$/\1/p' deploy/kubernetes/workers.yaml)
mapfile -t mounts < <(sed -nE 's/.*mountPath: ([^,]+)\}$/--tmpfs=\1:uid=65532,gid=65532/p' deploy/kubernetes/workers.yaml)
compose run --rm -T authority ca invite 'worker-*' >invitation 2>"$log" || { cat "$log"; fail "ca invite"; }
chmod 644 invitation
quietly docker run --detach --label "com.docker.compose.project=$COMPOSE_PROJECT_NAME" --network "${COMPOSE_PROJECT_NAME}_mesh" \
  --user 65532:65532 --read-only --cap-drop ALL "${mounts[@]}" --volume "$PWD/invitation:/invitation:ro" \
  "$image" "${args[@]}" --config=/app/agent.toml
worker=$(tail -n 1 "$log")
eventually "the image works with the settings of workers.yaml" prints "hello Ada" parley node1 request --topic greet worker-1 Ada
quietly docker rm --force "$worker"
