#!/usr/bin/env bash
# Functions that run the commands of the manual.
# shellcheck source=test/manual/compose/lib.sh
. "$(dirname "$0")/lib.sh"

# commands_of PAGE HEADING prints the commands in the sh and console blocks of one section.
commands_of() {
  awk -v heading="$2" '
    /^```/ { language = substr($0, 4); next }
    language == "" && sub(/^#+ /, "") { selected = $0 == heading }
    selected && (language == "sh" || language == "console" && sub(/^\$ /, ""))
  ' "$1"
}

# follow HEADING runs the commands in a section of the container guide. A command with the comment
# "prints TEXT" is repeated until it does. The image "parley" gets the name of the test's project.
follow() {
  local lines line command
  mapfile -t lines < <(commands_of docs/operations/containers.md "$1")
  [ ${#lines[@]} -gt 0 ] || fail "the guide has no commands under \"$1\""
  for line in "${lines[@]}"; do
    command=${line/docker compose exec/docker compose exec -T}
    command=${command//docker compose/compose}
    command=${command/build -t parley/build -t $COMPOSE_PROJECT_NAME}
    if [[ $line == *"# prints "* ]]; then
      eventually "$line" prints "${line#*# prints }" eval "$command"
    else
      quietly eval "$command" || fail "$line"
      ok "$line"
    fi
    if [[ $line == "docker compose up"* ]]; then
      eventually "the containers are healthy" all_healthy
    fi
  done
}

all_healthy() {
  local states
  states=$(docker ps --filter "label=com.docker.compose.project=$COMPOSE_PROJECT_NAME" --format '{{.Names}} {{.Status}}')
  ! grep -vF '(healthy)' <<<"$states"
}
