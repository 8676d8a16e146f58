package cli_test

import (
	"context"
	"io"
	"iter"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// handlerError is the error that listeners return for the topic "fails". It contains flag names, which entry points
// must not rewrite.
const handlerError = "usage: tool --timeout N --wait"

// mesh is a cluster of agents in this process:
//
//	a     sends, and has the gateway and an outbox
//	b     role=web; listens to ok, fails, hangs and held, and in @pair to job; subscribes to news and fails
//	c     listens in @pair to job and only-c
//	gone  role=web; has left
type mesh struct {
	t       *testing.T
	ctx     context.Context
	dir     string
	running sync.WaitGroup
	agents  map[string]*admin.Client
	info    api.Info // of agent a
	token   string
	http    *http.Client

	mu       sync.Mutex
	received map[string][]string // the nodes that received each body
	released sync.Map            // the bodies of messages on the topic "held" that may be answered
}

func startMesh(t *testing.T) *mesh {
	ctx, cancel := context.WithCancel(context.Background())
	m := &mesh{
		t: t, ctx: ctx, dir: sockettest.ShortDir(t), agents: make(map[string]*admin.Client), received: make(map[string][]string),
		http: &http.Client{Transport: &http.Transport{DisableKeepAlives: true, ExpectContinueTimeout: time.Minute}},
	}
	t.Cleanup(func() {
		cancel()
		m.running.Wait()
		for _, agent := range m.agents {
			agent.Close()
		}
	})
	// Another test process may reuse the port of a stopped node. A unique cluster name keeps the two clusters from
	// merging.
	t.Setenv("PARLEY_CLUSTER", filepath.Base(m.dir))
	m.info = m.startAgent("a", "--http", "127.0.0.1:0", "--data-dir", filepath.Join(m.dir, "data"))
	token, err := os.ReadFile(m.info.HTTP.TokenFile)
	if err != nil {
		t.Fatal(err)
	}
	m.token = strings.TrimSpace(string(token))
	m.startAgent("b", "--join", m.info.Addr, "--tag", "role=web")
	m.startAgent("c", "--join", m.info.Addr)
	m.startAgent("gone", "--join", m.info.Addr, "--tag", "role=web")

	m.listen("b", api.ListenOptions{Topics: []string{"ok", "fails", "hangs", "held"}})
	m.listen("b", api.ListenOptions{Topics: []string{"job"}, Groups: []string{"@pair"}})
	m.listen("c", api.ListenOptions{Topics: []string{"job", "only-c"}, Groups: []string{"@pair"}})
	for _, topic := range []string{"news", "fails"} {
		receiver := m.agents["b"].Receiver()
		m.answer("b", receiver, receiver.Subscribe(ctx, api.ListenOptions{Topics: []string{topic}, Answer: true}))
	}
	testwait.For(t, "a knows the groups and subscriptions", func() bool {
		pair, _ := m.agents["a"].Groups(ctx, "@pair")
		web, _ := m.agents["a"].Groups(ctx, "@role=web")
		return len(pair) == 2 && len(web) == 2 && m.hasSubscriber("news") && m.hasSubscriber("fails")
	})
	if err := m.agents["gone"].Leave(ctx); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "a knows that a node has left", func() bool {
		members, _ := m.agents["a"].Members(ctx)
		return slices.ContainsFunc(members, func(member api.Member) bool { return member.Status == "left" })
	})
	return m
}

func (m *mesh) startAgent(name string, flags ...string) (info api.Info) {
	path := filepath.Join(m.dir, name+".sock")
	args := append([]string{"parley", "agent", "--name", name, "--bind", "127.0.0.1:0", "--socket", path}, flags...)
	m.running.Go(func() {
		cli.Run(m.ctx, args, cli.Streams{Stdin: strings.NewReader(""), Stdout: io.Discard, Stderr: io.Discard})
	})
	m.agents[name] = admin.New(path)
	testwait.For(m.t, name+" is ready", func() bool {
		var err error
		info, err = m.agents[name].Info(m.ctx)
		return err == nil && !info.NotReady
	})
	return info
}

func (m *mesh) hasSubscriber(topic string) bool {
	r, _ := m.agents["a"].Deliver(m.ctx, api.Delivery{Kind: api.KindPublish, Topic: topic})
	return r.Published.Nodes == 1
}

// keyOwnedBy returns an owner key that maps to the given member of @pair.
func (m *mesh) keyOwnedBy(member string) string {
	for i := range 100 {
		key := strconv.Itoa(i)
		if pong, _ := m.agents["a"].Ping(m.ctx, api.SendOptions{Node: "@pair", Owner: key}); pong.Member == member {
			return key
		}
	}
	m.t.Fatalf("%s owns no key", member)
	return ""
}

func (m *mesh) listen(node string, opts api.ListenOptions) {
	opts.Answer, opts.Slots = true, 64
	receiver := m.agents[node].Receiver()
	m.answer(node, receiver, receiver.Listen(m.ctx, opts))
}

// answer records each message that a listener receives. The topic selects the reply.
func (m *mesh) answer(node string, receiver *agentconn.Receiver, records iter.Seq2[api.ListenerEvent, error]) {
	m.running.Go(func() {
		var session string
		for r, err := range records {
			if err != nil && m.ctx.Err() == nil {
				m.t.Errorf("listener at %s: %v", node, err)
			}
			if r.Type == api.ListenerAttached {
				session = r.ListenerID
			}
			if r.Type != api.ListenerMessage {
				continue
			}
			m.mu.Lock()
			m.received[string(r.Message.Body)] = append(m.received[string(r.Message.Body)], node)
			m.mu.Unlock()
			switch r.Message.Topic {
			case "hangs":
			case "held":
				m.running.Go(func() { m.answerWhenReleased(receiver, session, r) })
			case "fails":
				_ = receiver.Answer(m.ctx, session, r.Seq, api.Answer{Err: handlerError})
			default:
				_ = receiver.Answer(m.ctx, session, r.Seq, api.Answer{Reply: []byte("by " + node)})
			}
		}
	})
}

func (m *mesh) release(body []byte) { m.released.Store(string(body), true) }

func (m *mesh) answerWhenReleased(receiver *agentconn.Receiver, session string, r api.ListenerEvent) {
	for await.Sleep(m.ctx, 5*time.Millisecond) {
		if _, ok := m.released.Load(string(r.Message.Body)); ok {
			_ = receiver.Answer(m.ctx, session, r.Seq, api.Answer{})
			return
		}
	}
}

// receivers returns the sorted names of the nodes whose listeners received body.
func (m *mesh) receivers(body []byte) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return strings.Join(slices.Sorted(slices.Values(m.received[string(body)])), " ")
}

func (m *mesh) authorization() http.Header {
	return http.Header{"Authorization": {"Bearer " + m.token}}
}
