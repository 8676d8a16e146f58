#!/usr/bin/env bash
# Checks the running cluster of docker-compose.yml: privileges, identities, restarts and a partition.
# shellcheck source=test/manual/compose/lib.sh
. "$(dirname "$0")/lib.sh"

# counts SERVICE N succeeds if the service's node lists exactly N nodes as alive.
counts() { [ "$(parley "$1" members --json | grep -c '"status":"alive"')" -eq "$2" ]; }
heard() { compose logs --no-color "$1" | grep "$2"; }

for node in node1 node2 node3; do
  eventually "$node is healthy" healthy "$node"
done
for node in node1 node2 node3; do
  eventually "$node sees three nodes" counts "$node" 3
done
addresses=$(parley node1 members --json | grep -o '"addr":"[^"]*"' | sort -u | wc -l)
[ "$addresses" -eq 3 ] || fail "three nodes have $addresses addresses"
ok "each node has an address of its own"

parley node1 send node3 "hello" || fail "send exits $?"
ok "exec node1 parley send node3 hello"
eventually "node3 prints what it was sent" heard node3 hello
code=0
parley node1 send nobody "hello" 2>"$log" || code=$?
[ "$code" -eq 3 ] || { cat "$log"; fail "send to an unknown node exits $code, want 3"; }
ok "a name that nobody has is refused with exit code 3"

size=$(docker image inspect --format '{{.Size}}' "$(inspect node1 '{{.Image}}')")
[ "$size" -lt 40000000 ] || fail "the image has $size bytes"
ok "the image has $((size / 1000000)) MB"
[ "$(inspect node1 '{{.HostConfig.ReadonlyRootfs}}')" = true ] || fail "the root file system can be written"
ok "the root file system is read-only"
pid=$(inspect node1 '{{.State.Pid}}')
if [ -r "/proc/$pid/status" ]; then
  awk '/^Uid:/ && ($2 == 0 || $3 == 0) {bad = 1} /^CapEff:/ && $2 !~ /^0+$/ {bad = 1}
       /^NoNewPrivs:/ && $2 != 1 {bad = 1} END {exit bad}' "/proc/$pid/status" ||
    { cat "/proc/$pid/status"; fail "the agent is root or could become it"; }
  ok "the agent is not root, has no capability and can get none"
else
  echo "SKIP: no /proc of the containers here: the agent's user and capabilities are not checked"
fi

# Identities: a node has its own and no other, and who has none gets nothing.
compose run --rm -T --no-deps node1 ca show /identity >"$log" 2>&1 || { cat "$log"; fail "ca show exits $?"; }
if ! grep -q '^node1 ' "$log" || grep -q '^node2 ' "$log"; then
  cat "$log"
  fail "node1 has another identity than its own"
fi
ok "node1 has the identity of node1 alone"
code=0
compose run --rm -T --no-deps node1 ca show /identity/ca >"$log" 2>&1 || code=$?
[ "$code" -ne 0 ] || { cat "$log"; fail "a node can read the authority"; }
ok "a node does not see the authority"
compose run --rm -T --no-deps node1 members --join node2 >"$log" 2>&1 || { cat "$log"; fail "members --join exits $?"; }
ok "a verb joins with an identity, for one call"
code=0
compose run --rm -T --no-deps -e PARLEY_IDENTITY= node1 members --join node2 --insecure >"$log" 2>&1 || code=$?
[ "$code" -eq 8 ] || { cat "$log"; fail "without an identity it exits $code, want 8"; }
ok "without one it is refused with exit code 8"

if compose logs --no-color | grep -F 'parley1+'; then
  fail "a log has an invitation"
fi
ok "no log has an invitation"
quietly compose run --rm -T authority ca list
[ "$(grep -c 'alive, issuer' "$log")" -eq 3 ] || { cat "$log"; fail "the authority does not list three issuers"; }
ok "the authority lists three issuers"
quietly compose run --rm -T authority ca revoke
ok "the gossip key is replaced"
quietly compose up --detach
parley node1 ping --count 1 node2 || fail "ping exits $?"
ok "another up does no harm"

quietly compose stop node2
[ "$(docker inspect --format '{{.State.ExitCode}}' "$(compose ps -aq node2)")" -eq 0 ] || fail "a stopped agent exits other than 0"
ok "a stopped agent exits with 0"
eventually "node1 sees node2 left" sees node1 node2 left
eventually "node3 sees node2 left" sees node3 node2 left
parley node1 send --outbox node2 "stored while away" >"$log" || fail "send --outbox exits $?"
quietly compose up --detach --no-deps --force-recreate node1
quietly compose start node2
eventually "node2 is healthy again" healthy node2
compose exec -T node2 timeout 90 parley listen --count 1 </dev/null >"$log" || fail "listen exits $?"
grep -q "stored while away" "$log" || { cat "$log"; fail "node2 has not received the stored message"; }
ok "a stored message survives a new container of its sender"
eventually "node2 started again is alive for node1" sees node1 node2 alive

quietly compose kill -s SIGKILL node3
eventually "node1 sees node3, killed, failed" sees node1 node3 failed
code=0
parley node1 send node3 "hello" 2>"$log" || code=$?
[ "$code" -eq 4 ] || { cat "$log"; fail "send to a failed node exits $code, want 4"; }
ok "sending to it is refused with exit code 4"
quietly compose start node3
eventually "node3 started again is alive for node1" sees node1 node3 alive
eventually "node3 sees node1" sees node3 node1 alive
parley node1 send node3 "hello again" || fail "send exits $?"
ok "and is sent to"

# Unlike "docker kill" with SIGKILL, SIGABRT counts as a crash.
for crash in 1 2 3 4 5 6; do
  quietly docker kill --signal ABRT "$(container node3)"
  eventually "node3 is restarted after crash $crash" prints "$crash" inspect node3 '{{.RestartCount}}'
  eventually "node3 is ready after crash $crash" parley node3 info --ready
done
quietly prints always inspect node3 '{{.HostConfig.RestartPolicy.Name}}' || fail "node3 would stay down after a reboot"

# A partition: node1 loses every packet from the two others, and finds them again.
if [ "$(id -u)" -eq 0 ] && command -v nsenter >/dev/null && command -v iptables >/dev/null &&
  quietly nsenter -t "$(inspect node1 '{{.State.Pid}}')" -n iptables -A INPUT ! -i lo -j DROP; then
  eventually "node1, cut off, sees node2 failed" sees node1 node2 failed
  eventually "node2 sees node1 failed" sees node2 node1 failed
  quietly nsenter -t "$(inspect node1 '{{.State.Pid}}')" -n iptables -D INPUT ! -i lo -j DROP
  for pair in "node1 node2" "node1 node3" "node2 node1" "node3 node1"; do
    eventually "the cut healed: ${pair% *} sees ${pair#* }" sees "${pair% *}" "${pair#* }" alive
  done
  parley node2 ping --count 1 node1 || fail "ping exits $?"
  ok "and messages flow"
else
  echo "SKIP: the partition needs root, nsenter and iptables"
fi

# The same three again, with the authority that is there.
quietly compose down --timeout 10
quietly compose up --detach
eventually "down and up: three nodes" counts node1 3
parley node1 ping --count 1 node2 || fail "ping exits $?"
ok "and they believe each other"
