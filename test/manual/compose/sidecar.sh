#!/usr/bin/env bash
# Checks the guide's second layout: an application that shares the socket's directory with an agent.
# shellcheck source=test/manual/compose/page.sh
. "$(dirname "$0")/page.sh"

follow "Add your application"
follow "Run the agent in a separate container"

process() { inspect shop '{{.Id}} {{.State.StartedAt}} {{.State.Running}}'; }

# works_after WHAT checks that the application listens and sends, and is still the same process.
works_after() {
  eventually "the application listens after $1" prints "ordered tea" parley node1 request --topic order shop tea
  eventually "the application sends after $1" parley shop send node3 hello
  [ "$(process)" = "$original" ] || fail "the application has exited after $1"
}
original=$(process)

if parley shop reload >"$log" 2>&1 || ! grep -q "agent's user" "$log"; then
  cat "$log"
  fail "the application may administer the agent"
fi
ok "the application may not administer the agent"

quietly docker restart "$(container shop-agent)"
works_after "a restart of the agent"

quietly docker kill "$(container shop-agent)"
quietly inside shop test -S /run/parley/shop.sock || fail "the killed agent has left no stale socket"
if parley shop send node3 hello >"$log" 2>&1; then
  fail "send succeeds without an agent"
fi
parley shop send --wait --timeout 90s node3 waited >reply 2>&1 &
send=$!
quietly docker start "$(container shop-agent)"
wait "$send" || fail "send --wait exits $? while the agent starts"
grep -q "handled by node3" reply || fail "send --wait prints $(cat reply)"
ok "a command with --wait outlasts the outage"
works_after "the agent was killed"

quietly compose up --detach --force-recreate shop-agent
works_after "the agent's container was replaced"

# With a new volume, the application is the first to mount it.
quietly compose rm --stop --force shop shop-agent
quietly docker volume rm "${COMPOSE_PROJECT_NAME}_shop-socket"
quietly compose up --detach shop
waits() { docker logs "$(container shop)" 2>&1 | grep -i waiting; }
eventually "the application waits for its agent" waits
original=$(process)
quietly compose up --detach shop-agent
works_after "starting before the agent"
