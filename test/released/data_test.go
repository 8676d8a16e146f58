//go:build integration

package released

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/feedtest"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/unicast"
)

// contents describes a release's data.tar.gz. In every archive, node1 has delivered messages to node2, and still holds
// messages for node3, which was never started.
type contents struct {
	Cluster   string
	GossipKey string `json:"gossip_key"` // as "parley keys list" shows it
	Config    string // node2's configuration file, whose handler appends jobs of @workers to "handled"; may be empty

	Waiting []stored // pending messages in node1's outbox
	Expired []stored // node1's dead letters
	Keyed   stored   // a message whose idempotency key node1 remembers

	Stream   string   // the ID of the stream from node1 to node2, in hex
	Handled  uint64   // that stream's watermark in node2's inbox
	Receipts []string // the hex IDs of node1's jobs that have a receipt in node2's inbox
}

// stored is a message in an outbox.
type stored struct {
	ID, Topic, Key, Body string
	Times                int // the number of times that Body is repeated; 0 means once
	Headers              map[string]string
	Once                 bool
}

func (s stored) body() string { return strings.Repeat(s.Body, max(s.Times, 1)) }

// to returns the node or group that the message is for.
func (s stored) to() string { return s.ID[:strings.LastIndex(s.ID, "/")] }

func (r release) contents(t *testing.T) (c contents) {
	decoder := json.NewDecoder(bytes.NewReader(r.file(t, "contents.json")))
	decoder.DisallowUnknownFields()
	check(t, decoder.Decode(&c))
	return c
}

func (r release) unpack(t *testing.T, name, dir string) {
	archive, err := gzip.NewReader(bytes.NewReader(r.file(t, name)))
	check(t, err)
	untar(t, dir, archive)
}

// skipBeforeValidity skips the test if the unpacked certificates are not yet valid according to the machine's clock.
func skipBeforeValidity(t *testing.T, m *harness.Machine) {
	if _, err := identity.Load(filepath.Join(m.Dir, "node1")); errors.Is(err, identity.ErrNotYetValid) {
		t.Skip(err)
	}
}

// Current agents start from the identities, keys, configuration and data directories that each release wrote.
func TestStoredFiles(t *testing.T) {
	t.Parallel()
	eachOf(t, withData, func(t *testing.T, r release) {
		c, program := r.contents(t), harness.Build(t)
		m := newMachine(t, c.Cluster)
		r.unpack(t, "data.tar.gz", m.Dir)
		skipBeforeValidity(t, m)

		one := startAgent(m, program, "node1")
		contains(t, one.command("keys", "list").End(0), c.GossipKey)
		if list := one.command("outbox", "ls", "--json").End(0); strings.Count(list, "\n") != len(c.Waiting)+len(c.Expired) {
			t.Errorf("want %d waiting messages and %d dead letters:\n%s", len(c.Waiting), len(c.Expired), list)
		}
		for _, s := range c.Expired {
			contains(t, one.command("outbox", "show", s.ID, "--json").End(0), `"state":"expired"`, `"body":"`+s.body()+`"`)
		}

		m.Parley("ca", "issue", "node4").End(0) // signed by the CA from the archive
		four := startAgent(m, program, "node4", "--join", one.addr)
		three := startAgent(m, program, "node3", "--join", four.addr)
		for _, s := range c.Waiting {
			if s.to() == "node3" {
				three.Await(s.body()[:min(len(s.body()), 100)])
			}
		}

		flags := []string{"--join", one.addr}
		if c.Config != "" {
			flags = append(flags, "--config", c.Config)
		}
		two := startAgent(m, program, "node2", flags...)
		one.command("send", "--outbox", "node2", "the stream goes on").End(0)
		two.Await("the stream goes on")
		// If node2 had failed to read its stored watermark, node1 would have told it to skip the earlier messages.
		contains(t, two.command("info", "--json").End(0), `"missed":0,"not_now":0,"skipped":0`)
		if c.Config != "" {
			one.command("send", "--outbox", "--topic", "done.again", "@workers", "one more job").End(0)
			two.Until("its handler runs the job", func() bool {
				handled, _ := os.ReadFile(filepath.Join(m.Dir, "handled"))
				return bytes.Contains(handled, []byte("one more job"))
			})
		}
		for _, a := range []*agent{one, two, three} {
			if strings.Contains(a.Err(), "damage") {
				t.Errorf("%s reported damaged data:\n%s", a.name, a.Err())
			}
		}
	})
}

// simulated runs test on each release's data directories in simulated time. The simulated clock starts before the files
// were written, so no stored idempotency key has expired.
func simulated(t *testing.T, test func(t *testing.T, c contents, start func(name string, h outbox.Handler) *parley.Node)) {
	t.Parallel()
	eachOf(t, withData, func(t *testing.T, r release) {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			r.unpack(t, "data.tar.gz", dir)
			nodes := parleytest.New(t)
			test(t, r.contents(t), func(name string, h outbox.Handler) *parley.Node {
				return nodes.Start(parley.Config{Name: name, DataDir: filepath.Join(dir, name+".data"), InboxHandler: h})
			})
		})
	})
}

// recorder is an inbox handler that records every message. It returns an error if the body equals r.fail.
type recorder struct {
	fail string

	mu       sync.Mutex
	messages []outbox.Message
}

func (r *recorder) Handle(_ context.Context, _ *outbox.Tx, m outbox.Message) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.messages = append(r.messages, m)
	if string(m.Body) == r.fail {
		return errors.New("injected failure")
	}
	return nil
}

func (r *recorder) all() []outbox.Message {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.messages)
}

// Each pending message is delivered once and intact, and messages addressed to a node arrive in order. A message that
// was stored with Once is not retried after its handler fails.
func TestStoredMessagesAreDelivered(t *testing.T) {
	simulated(t, func(t *testing.T, c contents, start func(string, outbox.Handler) *parley.Node) {
		handler := new(recorder)
		if i := slices.IndexFunc(c.Waiting, func(s stored) bool { return s.Once }); i >= 0 {
			handler.fail = c.Waiting[i].body()
		}
		one, three := start("node1", nil), start("node3", handler)
		for _, s := range c.Waiting {
			if strings.HasPrefix(s.to(), "@") {
				check(t, three.Enter(s.to()))
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		check(t, one.Outbox.Flush(ctx))

		got := handler.all()
		if len(got) != len(c.Waiting) {
			t.Errorf("the handler ran %d times for %d messages", len(got), len(c.Waiting))
		}
		previous := -1
		for _, s := range c.Waiting {
			i := slices.IndexFunc(got, func(m outbox.Message) bool { return string(m.Body) == s.body() })
			if i < 0 {
				t.Errorf("%s did not arrive", s.ID)
				continue
			}
			m := got[i]
			if headers := m.Headers.Map(); m.Topic != s.Topic || m.Key != s.Key || !maps.Equal(headers, s.Headers) {
				t.Errorf("%s arrived with topic %q, key %q and headers %v", s.ID, m.Topic, m.Key, headers)
			}
			if m.Group != "" {
				continue
			}
			if i < previous {
				t.Errorf("%s arrived before an earlier message", s.ID)
			}
			previous = i
		}
	})
}

func TestStoredKeyPreventsDuplicates(t *testing.T) {
	simulated(t, func(t *testing.T, c contents, start func(string, outbox.Handler) *parley.Node) {
		box, s := start("node1", nil).Outbox, c.Keyed
		id, err := box.Put(t.Context(), s.to(), s.Topic, []byte(s.body()), outbox.Options{Key: s.Key})
		check(t, err)
		if waiting := box.Stats().Pending; id.String() != s.ID || waiting != uint64(len(c.Waiting)) {
			t.Errorf("the duplicate of %s got ID %s, and %d messages are pending; want the same ID and %d", s.ID, id, waiting, len(c.Waiting))
		}
	})
}

// node1 resends its first message, as it would after a lost acknowledgement.
func TestStoredWatermarkPreventsDuplicates(t *testing.T) {
	simulated(t, func(t *testing.T, c contents, start func(string, outbox.Handler) *parley.Node) {
		handler := new(recorder)
		one := start("node1", nil)
		start("node2", handler)
		deliver := func(seq uint64) (settled uint64) {
			batch := wirefmt.OutboxBatch{Stream: parseID(t, c.Stream), Acked: seq - 1, First: seq, Items: []wirefmt.OutboxItem{*newItem()}}
			body, err := batch.Append(nil)
			check(t, err)
			answer, err := friend.Of(one.Mail).RequestReserved(t.Context(), "node2", "$outbox", body)
			check(t, err)
			reply, err := wirefmt.ParseOutboxReply(answer)
			check(t, err)
			return reply.Last
		}
		if settled := deliver(1); settled != c.Handled || len(handler.all()) != 0 {
			t.Errorf("after a duplicate, %d messages are settled, want %d; the handler got %v", settled, c.Handled, handler.all())
		}
		if settled := deliver(c.Handled + 1); settled != c.Handled+1 || len(handler.all()) != 1 {
			t.Errorf("after a new message, %d are settled, want %d; the handler got %v", settled, c.Handled+1, handler.all())
		}
	})
}

// node1 resends the jobs that node2 has receipts for, and then sends a new job. Only the new job may run.
func TestStoredReceiptsPreventDuplicates(t *testing.T) {
	simulated(t, func(t *testing.T, c contents, start func(string, outbox.Handler) *parley.Node) {
		handler := new(recorder)
		one, two := start("node1", nil), start("node2", handler)
		check(t, two.Enter("@workers"))
		check(t, one.Cluster.WaitForNode(t.Context(), "@workers", unicast.ServiceRep))
		dispatch := func(id [16]byte) {
			sendJob(t, one, "@workers", wirefmt.OutboxJob{ID: id, Seq: 1, Attempt: uint64(id[0]), Instance: two.Cluster.Instance(), Item: newItem()})
		}
		for _, id := range c.Receipts {
			dispatch(parseID(t, id))
		}
		if got := handler.all(); len(got) != 0 {
			t.Errorf("the handler received the duplicates %v", got)
		}
		dispatch([16]byte{1})
		if got := handler.all(); len(got) != 1 {
			t.Errorf("after a new job the handler got %v, want one message", got)
		}
	})
}

// sendJob sends a job to a member of group as an outbox does, and waits for the reply.
func sendJob(t *testing.T, from *parley.Node, group string, job wirefmt.OutboxJob) {
	body, err := job.Append(nil)
	check(t, err)
	feed := wiring.FeedConfig{Group: group, Topic: job.Item.Topic, Reserved: "$outbox.job"}
	_, _, err = feedtest.SendStored(t.Context(), friend.Of(from.Mail), feed, body)
	check(t, err)
}

func newItem() *wirefmt.OutboxItem {
	return &wirefmt.OutboxItem{Topic: "default", Put: time.Now(), Body: []byte("hello")}
}

func parseID(t *testing.T, text string) [16]byte {
	b, err := hex.DecodeString(text)
	check(t, err)
	return [16]byte(b)
}
