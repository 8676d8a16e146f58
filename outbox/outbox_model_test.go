package outbox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"pgregory.net/rapid"
)

// TestMachine is a state-machine test that compares an Outbox and an Inbox with a list. Despite losses, duplicates,
// late packets, failures, expiry and crashes, each message must take effect once and in order. A message with a TTL
// may be missing, but must then be a dead letter with an accurate reason. A job's result must come from the run that
// took effect. PARLEY_TEST_COUNT sets the number of runs.
func TestMachine(t *testing.T) {
	testwait.Heavy(t)
	property.Check(t, 25, func(rt *rapid.T) { runMachine(t, rt) })
}

type machine struct {
	t       *testing.T
	rt      *rapid.T
	dir     string // parent of all data directories
	network *network

	out      *Outbox
	outDir   string
	outAlive *atomic.Bool // false once the current Outbox has crashed
	in       *Inbox
	inDir    string
	inAlive  *atomic.Bool // false once the current Inbox has crashed

	lose    atomic.Int64 // upcoming calls that lose their request or, alternately, their reply
	fail    atomic.Int64 // upcoming handler calls that fail
	refuse  atomic.Int64 // upcoming handler calls that return ErrNotNow
	mu      sync.Mutex
	copies  [][]byte // every request sent so far
	want    []string
	ids     []ID // parallel to want
	runs    atomic.Int64
	lastDir int
}

func runMachine(t *testing.T, rt *rapid.T) {
	dir, err := os.MkdirTemp(t.TempDir(), "machine")
	if err != nil {
		t.Fatal(err)
	}
	m := &machine{t: t, rt: rt, dir: dir, network: newNetwork()}
	m.network.fault = func(int) (bool, bool) {
		n := m.lose.Add(-1)
		return n >= 0 && n%2 == 0, n >= 0 && n%2 == 1
	}
	m.network.record = func(_, _ string, body []byte) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.copies = append(m.copies, slices.Clone(body))
	}
	m.outDir, m.inDir = m.newDir(), m.newDir()
	defer func() {
		m.out.Close()
		m.in.Close()
	}()
	m.openIn()
	m.openOut()
	rt.Repeat(map[string]func(*rapid.T){
		"":        func(*rapid.T) { m.check() },
		"put":     m.put,
		"lose":    func(rt *rapid.T) { m.lose.Store(int64(rapid.IntRange(1, 4).Draw(rt, "requests"))) },
		"fail":    func(rt *rapid.T) { m.fail.Store(int64(rapid.IntRange(1, 3).Draw(rt, "calls"))) },
		"refuse":  func(rt *rapid.T) { m.refuse.Store(int64(rapid.IntRange(1, 2).Draw(rt, "calls"))) },
		"late":    m.late,
		"absent":  func(*rapid.T) { m.network.node("node2").vanish() },
		"present": func(*rapid.T) { m.network.node("node2").appear() },
		"crashOut": func(*rapid.T) {
			m.outAlive.Store(false)
			m.outDir = m.crash(m.out.store)
			m.out.Close()
			m.openOut()
		},
		"crashIn": func(*rapid.T) {
			m.inAlive.Store(false)
			m.inDir = m.crash(m.in.impl.Store())
			m.in.Close()
			m.openIn()
		},
		"restartOut": func(*rapid.T) {
			m.out.Close()
			m.openOut()
		},
		"hours": func(rt *rapid.T) {
			for range rapid.IntRange(1, 2).Draw(rt, "times") {
				m.out.Close()
				twoHoursLater(m.t, m.outDir)
				m.openOut()
				m.out.expiredAll(m.t)
			}
		},
	})
	m.lose.Store(0)
	m.fail.Store(0)
	m.refuse.Store(0)
	m.network.node("node2").appear()
	ctx, cancel := context.WithTimeout(context.Background(), testwait.Limit)
	defer cancel()
	if err := m.out.Flush(ctx); err != nil {
		rt.Fatalf("Flush: %v; receivers = %+v", err, m.out.Receivers())
	}
	m.late(rt)
	m.check()
	m.checkMissing()
	m.checkJobs()
	if s := m.out.Stats(); s.Damaged+s.Vanished+s.Missed+s.Diverged != 0 || m.in.Stats().Missed != 0 {
		rt.Fatalf("stats = %+v, want Damaged, Vanished, Missed and Diverged 0, and Missed 0 at the inbox", s)
	}
}

func (m *machine) newDir() string {
	m.lastDir++
	return filepath.Join(m.dir, fmt.Sprint(m.lastDir))
}

// crash copies a store's file as kill -9 between two commits would leave it, and returns the copy's directory.
func (m *machine) crash(s *store.Store) string {
	dir := m.newDir()
	if err := os.Mkdir(dir, 0o700); err != nil {
		m.rt.Fatal(err)
	}
	s.WhileIdle(func() { copyFile(m.rt, s.Path(), filepath.Join(dir, filepath.Base(s.Path()))) })
	return dir
}

func copyFile(t interface{ Fatal(...any) }, from, to string) {
	src, err := os.Open(from)
	if err != nil {
		t.Fatal(err)
	}
	defer src.Close()
	dst, err := os.Create(to)
	if err != nil {
		t.Fatal(err)
	}
	_, err = io.Copy(dst, src)
	if err = errors.Join(err, dst.Close()); err != nil {
		t.Fatal(err)
	}
}

// A crashableNode stops sending and replying once alive is false.
type crashableNode struct {
	fakeNode
	alive *atomic.Bool
}

func (s crashableNode) RequestReserved(ctx context.Context, node, topic string, body []byte) ([]byte, error) {
	if !s.alive.Load() {
		return nil, errLost
	}
	return s.fakeNode.RequestReserved(ctx, node, topic, body)
}

func (s crashableNode) Pipeline(_ context.Context, node, _ string) (wiring.Pipeline, error) {
	return &serialPipeline{mail: s, node: node}, nil
}

// Reserve drops the replies that complete after a crash.
func (s crashableNode) Reserve(topic string, fn func(context.Context, string, []byte) ([]byte, error)) error {
	if fn == nil {
		return s.fakeNode.Reserve(topic, nil)
	}
	return s.fakeNode.Reserve(topic, func(ctx context.Context, from string, body []byte) ([]byte, error) {
		answer, err := fn(ctx, from, body)
		if !s.alive.Load() {
			return nil, errLost
		}
		return answer, err
	})
}

func (m *machine) openOut() {
	m.outAlive = new(atomic.Bool)
	m.outAlive.Store(true)
	node := m.network.node("node1")
	var err error
	m.out, err = open(m.outDir, crashableNode{node, m.outAlive}, node,
		Config{MaxMessage: 1 << 10, KeepResults: 1000 * time.Hour,
			MaxAttempts: 1000, MaxBackoff: time.Millisecond, Logger: silent, noSync: true})
	if err != nil {
		m.rt.Fatal(err)
	}
}

func (m *machine) openIn() {
	node := m.network.node("node2")
	m.inAlive = new(atomic.Bool)
	m.inAlive.Store(true)
	var err error
	m.in, err = openInbox(m.inDir, crashableNode{node, m.inAlive}, node, HandlerFunc(func(ctx context.Context, tx *Tx, msg Message) error {
		result := fmt.Appendf(nil, "%900d", m.runs.Add(1)) // large, so that few fit in one reply
		tx.SetResult(result)
		err := errors.Join(journal(ctx, tx, msg), tx.Put("results", msg.Body, result))
		if m.fail.Add(-1) >= 0 {
			return errors.New("so it shall be")
		}
		if m.refuse.Add(-1) >= 0 {
			return ErrNotNow
		}
		return err
	}), InboxConfig{Logger: silent, noSync: true})
	if err != nil {
		m.rt.Fatal(err)
	}
	node.appear()
}

func (m *machine) put(rt *rapid.T) {
	for range rapid.IntRange(1, 5).Draw(rt, "messages") {
		body, opts := fmt.Sprint("m", len(m.want)), Options{Result: rapid.Bool().Draw(rt, "result")}
		if rapid.Bool().Draw(rt, "mortal") {
			body, opts.TTL = "mortal "+body, time.Hour
		}
		id, err := m.out.Put(context.Background(), "node2", "topic", []byte(body), opts)
		if err != nil {
			rt.Fatal(err)
		}
		m.want, m.ids = append(m.want, body), append(m.ids, id)
	}
}

// late redelivers a random earlier request, like a delayed packet.
func (m *machine) late(rt *rapid.T) {
	m.mu.Lock()
	copies := m.copies
	m.mu.Unlock()
	if len(copies) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), testwait.Limit)
	defer cancel()
	n := rapid.IntRange(0, 1000).Draw(rt, "copy") // a fixed range, because the number of copies is not deterministic
	_, _ = m.in.impl.Accept(ctx, "node1", slices.Clone(copies[n%len(copies)]))
}

// check verifies that the effects are a prefix of the messages that were put, apart from missing messages with a TTL.
func (m *machine) check() {
	got, next := effects(m.t, m.in), 0
	for _, body := range m.want {
		switch {
		case next == len(got):
			return
		case got[next] == body:
			next++
		case !strings.HasPrefix(body, "mortal"):
			m.rt.Fatalf("effects = %v\nwant a prefix of %v", got, m.want)
		}
	}
	if next < len(got) {
		m.rt.Fatalf("effects = %v\nwant a prefix of %v", got, m.want)
	}
}

// checkMissing verifies that each message without an effect is a dead letter, and that a dead letter with an effect
// has the reason Unknown.
func (m *machine) checkMissing() {
	reasons := make(map[string]Reason)
	all, err := m.out.List("", ID{}, len(m.want)+1)
	if err != nil {
		m.rt.Fatal(err)
	}
	for _, e := range all {
		if e, err = m.out.Show(e.ID); err != nil {
			m.rt.Fatal(err)
		}
		reasons[string(e.Body)] = e.Reason
	}
	got := effects(m.t, m.in)
	for _, body := range m.want {
		reason, dead := reasons[body]
		if handled := slices.Contains(got, body); !handled && !dead || handled && dead && reason != Unknown {
			m.rt.Fatalf("%s: handled = %v, dead letter = %v, reason = %v, which is inconsistent", body, handled, dead, reason)
		}
	}
}

// checkJobs verifies that each message is failed or done, and that each result is the committed one.
func (m *machine) checkJobs() {
	for i, id := range m.ids {
		j, err := m.out.Job(id)
		if j.State == JobFailed {
			continue
		}
		var want []byte
		if id.Seq >= firstJobID {
			_ = m.in.View(func(tx *Tx) error {
				want = tx.Get("results", []byte(m.want[i]))
				return nil
			})
		}
		if err != nil || j.State != JobDone || !bytes.Equal(j.Result, want) {
			m.rt.Fatalf("%s is %s with %q, want %q: %v %s", m.want[i], j.State, bytes.TrimSpace(j.Result), bytes.TrimSpace(want), err, j.Text)
		}
	}
}
