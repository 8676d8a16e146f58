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

# The guide uses this image for the handler of workers.yaml, so run both containers with that manifest's users and arguments.
args_of() {
  sed -nE 's/\$\(POD_NAME\)/worker-1/; s/\$\(POD_IP\)/0.0.0.0/; s/parley\.\$\(POD_NAMESPACE\)\.svc/node1/
    /^ {8}- name: '"$1"'$/,/^ {10}resources:/s/^ {12}- ([^{].*)$/\1/p' deploy/kubernetes/workers.yaml
}
mapfile -t agent_args < <(args_of parley)
mapfile -t handler_args < <(args_of handler)
compose run --rm -T authority ca invite 'worker-*' >invitation 2>"$log" || { cat "$log"; fail "ca invite"; }
chmod 644 invitation
label=com.docker.compose.project=$COMPOSE_PROJECT_NAME
run=${COMPOSE_PROJECT_NAME}_worker-run
# Like an emptyDir with fsGroup, the volume belongs to root and the pod's group.
quietly docker volume create --label "$label" --opt type=tmpfs --opt device=tmpfs --opt o=gid=65532,mode=3777,size=1m "$run"
pod=(--detach --label "$label" --read-only --cap-drop ALL --tmpfs /tmp)
quietly docker run "${pod[@]}" --network "${COMPOSE_PROJECT_NAME}_mesh" --user 65532:65532 --volume "$run:/run:nocopy" \
  --tmpfs /data:uid=65532,gid=65532 --volume "$PWD/invitation:/invitation:ro" "$COMPOSE_PROJECT_NAME" "${agent_args[@]}"
worker=$(tail -n 1 "$log")
quietly docker run "${pod[@]}" --network "container:$worker" --user 1000:65532 --volume "$run:/run:ro,nocopy" "$image" "${handler_args[@]}"
handler=$(tail -n 1 "$log")
eventually "the image works with the settings of workers.yaml" \
  prints "$(printf Ada | sha256sum)" parley node1 request --topic hash @workers Ada
quietly docker rm --force "$handler" "$worker"
quietly docker volume rm "$run"
