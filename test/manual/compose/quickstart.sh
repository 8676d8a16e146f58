#!/usr/bin/env bash
# Starts the cluster as the container guide does, and runs the README's quick start in it.
# shellcheck source=test/manual/compose/page.sh
. "$(dirname "$0")/page.sh"

follow "Docker Compose"

# Restarting node2 removes the guide's listener, so that only the README's can reply.
quietly compose restart node2
eventually "node2 is healthy again" healthy node2
eventually "node1 sees node2" sees node1 node2 alive

# The containers replace the README's two agents. Its other commands run unchanged in their shells.
commands=$(commands_of README.md "Quick start" | grep -v '^parley agent')
docker exec --detach "$(container node2)" sh -c "$(grep '^parley listen' <<<"$commands")"
eventually "the README's listener replies" prints HELLO parley node1 request --topic shout node2 hello
grep -v '^parley listen' <<<"$commands" | quietly compose exec -T node1 sh -ex || fail "the README's quick start"
for want in '^node3 .* alive' '^handled by node2' '^HELLO' '^node2 +handled' '^node3 +handled'; do
  grep -qE "$want" "$log" || { cat "$log"; fail "the README's quick start prints no $want"; }
done
ok "the README's quick start"
