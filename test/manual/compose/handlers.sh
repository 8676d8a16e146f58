#!/usr/bin/env bash
# Checks what a [[handler]] needs from the image and from docker-compose.yml.
# shellcheck source=test/manual/compose/lib.sh
. "$(dirname "$0")/lib.sh"

inside node3 sh -c 'cat >/data/agent.toml' <<'TOML'
[[handler]]
topic = "script"
exec = "sh -e"
TOML
cat >handlers.yml <<'YAML'
services:
  node3:
    environment: {PARLEY_CONFIG: /data/agent.toml}
YAML
COMPOSE_FILE=docker-compose.yml:handlers.yml quietly compose up --detach node3

# on_node3 SCRIPT runs a script in a handler, and prints the reply.
on_node3() { parley node1 request --timeout 1m --topic script node3 "$1"; }
eventually "node3 runs the handler in its configuration file" prints hello on_node3 'echo hello'

# shellcheck disable=SC2016 # the handler's shell expands these
{
  quietly on_node3 'for tool in sh awk sed grep sort tar wget parley; do which "$tool"; done; /usr/bin/env sh -c true'
  ok "a handler finds the basic tools"
  quietly prints kept on_node3 'for dir in /tmp /data; do f=$(mktemp -p $dir); echo kept >$f; cat $f; rm $f; done'
  ok "a handler can write to /tmp and /data"
  quietly prints 65532 on_node3 'for dir in / /bin /etc; do if touch $dir/file; then exit 1; fi; done; id -u'
  ok "a handler runs as user 65532 on a read-only file system"
}

# The pattern matches zombies too.
orphans() { inside node3 ps -o ppid,comm | grep -cE '^ *1 +sleep$' || true; }
quietly on_node3 'for i in 1 2 3 4 5; do sleep 600 >/dev/null 2>&1 & echo $! >>/tmp/orphans; done'
quietly prints 5 orphans || fail "the agent has not inherited the handler's five background processes"
quietly inside node3 sh -c 'xargs kill </tmp/orphans'
eventually "the agent reaps a handler's orphans" prints 0 orphans

# The handler outlasts Docker's default stop timeout of 10 s, and its background process outlasts any.
on_node3 'sleep 600 >/dev/null 2>&1 & touch /tmp/started; sleep 15; echo finished' >reply &
request=$!
eventually "a slow handler has started" inside node3 test -e /tmp/started
quietly compose stop node3
wait "$request" || fail "the request exits $? when its receiver is stopped"
quietly prints finished cat reply
quietly prints 0 inspect node3 '{{.State.ExitCode}}' || fail "the agent was killed"
ok "stop lets the handler finish, and the agent exits with 0"
quietly compose start node3
eventually "the handler replies after a restart" prints hello on_node3 'echo hello'

quietly compose up --detach node3 # restores its configuration
eventually "node3 is healthy again" healthy node3
