package released

import (
	"bytes"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/harness"
)

// TestMixedCluster is a rolling upgrade, and a rollback, of a secured cluster.
func TestMixedCluster(t *testing.T) {
	source := checkOut(t)
	old, current := filepath.Join(source, "released.exe"), harness.Build(t)
	tool(t, source, "go", "build", "-buildvcs=false", "-o", old, "./cmd/node")

	m := newMachine(t)
	m.Start(old, "ca", "init").End(0)
	m.Start(current, "ca", "issue", "node1").End(0)
	m.Start(old, "ca", "issue", "node2").End(0)
	start := func(program, name string, flags ...string) *agent {
		check(t, os.MkdirAll(filepath.Join(m.Dir, name+".files"), 0o700))
		return startAgent(m, program, name, append(flags, "--files", name+".files")...)
	}
	one := start(old, "node1")
	two := start(current, "node2", "--join", one.addr)

	for _, client := range []string{old, current} { // each command line with each agent
		one.program, two.program = client, client
		exchange(t, one, two)
		exchange(t, two, one)
	}

	// The released node gets neither headers nor short frames.
	for _, verb := range []string{"send", "push"} {
		two.verb(verb, "--header", "traceparent=1", "node1", verb+" with a header").End(0)
		one.Await(verb + " with a header")
	}
	two.verb("push", "node1", "one", "two", "the third push").End(0)
	one.Await("the third push")

	// A tag makes the released node a member of a group.
	one.verb("tags", "set", "role=old").End(0)
	for _, verb := range []string{"send", "push"} {
		two.verb(verb, "--wait", "@role=old", verb+" to a tag").End(0)
		one.Await(verb + " to a tag")
	}

	// The released node accepts a subscriber's metadata, and leaves no receipt incomplete.
	subscriber := two.verb("subscribe", "--count", "2", "orders.*")
	subscriber.Await("subscribed")
	one.Until("the offer arrives", harness.Paced(func() bool { return strings.Contains(one.verb("members", "--json").End(0), `"parley-topics"`) }))
	contains(t, two.verb("publish", "--acked", "orders.new", "from the agent").End(0), "node2")
	contains(t, m.Start(current, "publish", "--acked", "--join", one.addr, "--identity", "node1", "orders.new", "through the released seed").End(0), "node2")
	contains(t, subscriber.End(0), "through the released seed")
	for _, args := range [][]string{{"publish", "orders.new", "x"}, {"subscribe", "orders.*"}, {"listen", "--topic", "orders.*.new"}} {
		one.verb(args...).Await("of another version")
	}

	// Each node restarts as the other version, while its peer rotates the key and stores a message.
	restart := func(a, peer *agent, program string) *agent {
		a.verb("leave").End(0)
		a.End(0)
		peer.Until(a.name+" has left", harness.Paced(func() bool {
			return strings.Contains(peer.verb("members", "--json").End(0), `"left"`)
		}))
		peer.verb("keys", "rotate").End(0)
		peer.verb("send", "--outbox", a.name, "while away").End(0)
		a = start(program, a.name, "--join", peer.addr)
		a.Await("while away")
		a.Until("it has the new key", harness.Paced(func() bool {
			key := func(a *agent) string { return string(readFile(t, m.Dir, a.name, "gossip.key")) }
			return key(a) == key(peer)
		}))
		return a
	}
	one = restart(one, two, current)
	two = restart(two, one, old)
	exchange(t, one, two)
	exchange(t, two, one)
}

// TestMixedFaults checks the histories of test/faults with workers of both versions.
func TestMixedFaults(t *testing.T) {
	source := checkOut(t)
	worker := filepath.Join(source, "worker.exe")
	tool(t, source, "go", "test", "-c", "-buildvcs=false", "-o", worker, "./test/faults")
	t.Setenv("PARLEY_TEST_RELEASED_WORKER", worker)
	t.Setenv("PARLEY_TEST_LONG", "1")
	out := tool(t, root, "go", "test", "-count=1", "-v", "-run", "^Test(RollingRestart|Kill|Suspend|Partition|Loss|Resets)$", "./test/faults")
	contains(t, string(out), "runs the release")
	t.Logf("%s", out)
}

// exchange sends every kind of message from one agent to the other.
func exchange(t *testing.T, from, to *agent) {
	m, topic := from.machine, rand.Text()
	from.verb("ping", "--wait", "--count", "1", to.name).End(0)
	from.verb("keys", "rotate").End(0)

	listener := to.verb("listen", "--topic", topic)
	listener.Await("listening")
	for _, args := range [][]string{
		{"send", to.name}, {"send", "--idempotency-key", topic, "--ttl", "1h", to.name}, {"push", to.name},
		{"send", "--outbox", to.name}, {"broadcast"}, {"broadcast", "--reliable"},
	} {
		body := rand.Text()
		from.verb(append(args, body, "--topic", topic)...).End(0)
		listener.Await(body)
	}

	echo := to.verb("listen", "--topic", topic+".echo", "--exec", "cat")
	echo.Await("listening")
	request := []string{"request", "--topic", topic + ".echo", to.name, "hello"}
	contains(t, from.verb(request...).End(0), "hello")
	contains(t, m.Start(from.program, append(request, "--join", to.addr, "--identity", from.name)...).End(0), "hello")
	from.verb("request", "--topic", "unheard", to.name, "hello").End(7)

	replier := to.verb("sp", "rep", "--listen", topic, "--data", "pong")
	contains(t, from.verb("sp", "req", "--dial", topic, "--data", "ping").End(0), "pong")

	file := bytes.Repeat([]byte(topic), 40_000)
	check(t, os.WriteFile(filepath.Join(m.Dir, "file"), file, 0o600))
	for range 2 { // the second time it is there already
		from.verb("cp", "file", to.name+":").End(0)
		if !bytes.Equal(readFile(t, m.Dir, to.name+".files", "file"), file) {
			t.Errorf("the file from %s arrived changed", from.name)
		}
	}

	from.verb("tags", "set", "round="+topic[:8]).End(0)
	to.Until("the tag arrives", harness.Paced(func() bool { return strings.Contains(to.verb("members").End(0), topic[:8]) }))
	for _, p := range []*harness.Process{listener, echo, replier} {
		p.Kill()
	}
}
