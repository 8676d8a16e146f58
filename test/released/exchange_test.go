//go:build integration

package released

import (
	"bytes"
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// exchange sends direct messages, broadcasts and a file from one agent to the other.
func exchange(t *testing.T, from, to *agent) {
	m, topic := from.machine, rand.Text()
	from.command("ping", "--wait", "--count", "1", to.name).End(0)
	from.command("keys", "rotate").End(0)

	listener := to.command("listen", "--topic", topic)
	listener.Await("listening")
	for _, args := range [][]string{
		{"send", to.name}, {"send", "--idempotency-key", topic, "--ttl", "1h", to.name}, {"push", to.name},
		{"send", "--outbox", to.name}, {"broadcast"}, {"broadcast", "--reliable"},
	} {
		body := rand.Text()
		from.command(append(args, body, "--topic", topic)...).End(0)
		listener.Await(body)
	}

	echo := to.command("listen", "--topic", topic+".echo", "--exec", "cat")
	echo.Await("listening")
	request := []string{"request", "--topic", topic + ".echo", to.name, "hello"}
	contains(t, from.command(request...).End(0), "hello")
	contains(t, m.Start(from.program, append(request, "--join", to.addr, "--identity", from.name)...).End(0), "hello")
	from.command("request", "--topic", "unheard", to.name, "hello").End(7)

	replier := to.command("sp", "rep", "--listen", topic, "--data", "pong")
	contains(t, from.command("sp", "req", "--dial", topic, "--data", "ping").End(0), "pong")

	file := bytes.Repeat([]byte(topic), 40_000)
	check(t, os.WriteFile(filepath.Join(m.Dir, "file"), file, 0o600))
	for range 2 { // the second copy finds the file already present
		from.command("cp", "file", to.name+":").End(0)
		if !bytes.Equal(readFile(t, m.Dir, to.name+".files", "file"), file) {
			t.Errorf("the file from %s differs from the original", from.name)
		}
	}

	from.command("tags", "set", "round="+topic[:8]).End(0)
	to.awaitMembers(topic[:8])
	for _, p := range []*harness.Process{listener, echo, replier} {
		p.Kill()
	}
}

// exchangeKeyed sends duplicate messages with idempotency keys, and checks that each is handled once.
func exchangeKeyed(t *testing.T, from, to *agent) {
	topic := rand.Text()
	listener := to.command("listen", "--topic", topic)
	defer listener.Kill()
	listener.Await("listening")
	for _, send := range [][]string{{"send"}, {"send", "--outbox"}} {
		send = append(send, "--topic", topic, to.name)
		body, next := rand.Text(), rand.Text()
		for _, text := range []string{body, body, next} {
			from.command(slices.Concat(send, []string{text, "--idempotency-key", "key-" + text})...).End(0)
		}
		listener.Await(next) // a duplicate would have arrived before next
		if n := strings.Count(listener.Out(), body); n != 1 {
			t.Errorf("%v from %s was handled %d times, want once:\n%s", send, from.name, n, listener.Out())
		}
	}

	// The handler prints its PID, which distinguishes a cached reply from a second run.
	replier := to.command("listen", "--topic", topic+".pid", "--exec", "echo $$")
	defer replier.Kill()
	replier.Await("listening")
	request := []string{"request", "--topic", topic + ".pid", "--idempotency-key", topic, to.name, "hello"}
	if first, second := from.command(request...).End(0), from.command(request...).End(0); first != second {
		t.Errorf("the repeated request from %s got %q, want the first reply %q", from.name, second, first)
	}
}

// exchangeHeaders sends a header with every kind of message.
func exchangeHeaders(t *testing.T, from, to *agent) {
	topic := rand.Text()
	listener := to.command("listen", "--json", "--topic", topic)
	defer listener.Kill()
	listener.Await("listening")
	for _, args := range [][]string{
		{"send", to.name}, {"send", "--idempotency-key", topic, to.name}, {"push", to.name},
		{"send", "--outbox", to.name}, {"broadcast", "--reliable"},
	} {
		value := rand.Text()
		from.command(append(args, "body", "--topic", topic, "--header", "traceparent="+value)...).End(0)
		listener.Await(`"traceparent":"` + value + `"`)
	}
}

// exchangeTopics sends retained, unacknowledged, acknowledged and queue group publishes to subscribers at the other
// agent.
func exchangeTopics(t *testing.T, from, to *agent) {
	prefix := rand.Text()
	from.command("publish", "--keep", prefix+".state", "retained for later").End(0)
	subscriber := to.command("subscribe", "--json", prefix+".*")
	defer subscriber.Kill()
	subscriber.Await("retained for later")
	from.command("publish", "--wait", prefix+".new", "not acknowledged").End(0)
	subscriber.Await("not acknowledged")
	contains(t, from.command("publish", "--acked", "--header", "traceparent=1", prefix+".new", "with a header").End(0), to.name)
	subscriber.Await(`"traceparent":"1"`)

	member := to.command("subscribe", "--group", "queue", prefix+"-jobs")
	defer member.Kill()
	member.Await("subscribed")
	from.command("publish", "--wait", "--acked", prefix+"-jobs", "for one of the group").End(0)
	member.Await("for one of the group")
}

// exchangeJobs sends requests, sends, pushes and stored jobs to a group whose only member is the other agent.
func exchangeJobs(t *testing.T, from, to *agent) {
	name := strings.ToLower(rand.Text()[:8])
	group := "@" + name
	member := to.command("listen", "--group", name, "--topic", name, "--exec", `cat | tee -a `+name+`; echo " $PARLEY_HEADER_N" >>`+name)
	defer member.Kill()
	member.Await("listening")
	contains(t, from.command("request", "--wait", "--topic", name, group, "hello").End(0), "hello")
	for _, args := range [][]string{
		{"send"}, {"push"}, {"send", "--owner", "user42"}, {"send", "--idempotent"},
		{"send", "--outbox"}, {"send", "--outbox", "--once"}, {"send", "--outbox", "--idempotency-key", name},
	} {
		body := rand.Text()
		from.command(append(args, "--topic", name, "--header", "n=1", group, body)...).End(0)
		member.Until(strings.Join(args, " ")+" is handled", func() bool {
			return bytes.Contains(readFile(t, to.machine.Dir, name), []byte(body+" 1\n"))
		})
	}
	from.Until("its outbox is empty", harness.Paced(func() bool {
		return from.command("outbox", "ls", "--json", "--node", group).End(0) == ""
	}))
}
