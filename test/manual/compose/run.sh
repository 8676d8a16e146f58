#!/usr/bin/env bash
# Tests the Dockerfile, docker-compose.yml and the container guide on a Docker engine. It removes
# what it creates. If it cannot run, it prints "SKIP: reason" and exits 0.
#
#   test/manual/compose/run.sh [SUITE...]
#
# The suites are scripts in this directory. They share one cluster, which quickstart always starts.
# No image is pulled: a missing base image is replaced by a stand-in for the duration of the test.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cd "$here/../../.."
[ $# -gt 0 ] || set -- handlers cluster greeter sidecar

skip() { echo "SKIP: $*"; exit 0; }
command -v docker >/dev/null || skip "no docker client here"
docker info >/dev/null 2>&1 || skip "no Docker engine answers"
docker compose version >/dev/null 2>&1 || command -v docker-compose >/dev/null || skip "neither docker compose nor docker-compose here"

missing=()
while read -r image; do
  docker image inspect "$image" >/dev/null 2>&1 || missing+=("$image")
done < <(awk '$1 == "FROM" && $2 != "scratch" {print $2}' Dockerfile deploy/compose/*/Dockerfile | sort -u)
if [[ ${missing[*]} == *busybox:* ]] && { ! command -v busybox >/dev/null || ldd "$(command -v busybox)" >/dev/null 2>&1; }; then
  skip "pull the Dockerfile's busybox image, or install the package busybox-static"
fi

# The suites work in a copy of the repository, in which the image "parley" has the project's name.
# They can then edit files and build that image without replacing a developer's.
export COMPOSE_PROJECT_NAME=parley-compose-test-$$
unset COMPOSE_FILE
clone=$(mktemp -d)
git ls-files -z --cached --others --exclude-standard | tar --null --ignore-failed-read -T - -cf - | tar -C "$clone" -xpf -
cd "$clone"
chmod -R go-rwx deploy # as in a clone with a strict umask
sed -i -E "s/(image: |--from=)parley\b/\1$COMPOSE_PROJECT_NAME/" deploy/compose/*.yml deploy/compose/*/Dockerfile
# shellcheck source=test/manual/compose/lib.sh
. "$here/lib.sh"

stand_ins=()
finish() {
  local code=$? id project=label=com.docker.compose.project=$COMPOSE_PROJECT_NAME
  trap - EXIT
  set +e
  for id in $(docker ps --all --quiet --filter "$project"); do
    if [ "$code" -ne 0 ]; then
      docker inspect --format '--- {{.Name}}: {{.State.Status}}, exit code {{.State.ExitCode}}' "$id"
      docker logs --tail 40 "$id" 2>&1
    fi
    quietly docker rm --force "$id"
  done
  COMPOSE_FILE=docker-compose.yml:deploy/compose/greeter.yml:deploy/compose/sidecar.yml quietly compose down --rmi all --volumes
  if [ ${#stand_ins[@]} -gt 0 ]; then
    # A failed build leaves its container.
    docker ps --all --quiet --filter "label=$COMPOSE_PROJECT_NAME" | xargs --no-run-if-empty docker rm >/dev/null
    quietly docker image prune --force --filter "label=$COMPOSE_PROJECT_NAME"
    quietly docker rmi "${stand_ins[@]}"
  fi
  rm -rf "$clone"
  exit "$code"
}
trap finish EXIT
trap 'exit 130' INT TERM

for image in "${missing[@]}"; do
  "$here/${image%%:*}-image.sh" "$image" "$COMPOSE_PROJECT_NAME"
  stand_ins+=("$image")
  echo "created a stand-in for $image  ($SECONDS s)"
done

for suite in quickstart "$@"; do
  echo "# $suite"
  "$here/$suite.sh" </dev/null | tee -a results
done
echo "compose: $(grep -c '^ok' results) checks passed in $SECONDS s"
