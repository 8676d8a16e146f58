//go:build integration && linux

package netns

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A peer is the agent of a station. It accepts files, prints messages on the default topic, and replies on the topic
// echo, directly or as the group @at-NAME.
type peer struct {
	*harness.Agent
	at    *station
	dir   string
	inbox *harness.Process
}

// machine returns a Machine on the station with the default profile and the named identity.
func (s *station) machine(identity string) *harness.Machine {
	s.net.t.Helper()
	m := newMachine(s.net.t)
	m.Env = append(m.Env, "PARLEY_PROFILE=lan")
	m.Parley("ca", "issue", "--ca", s.net.authority, "--out", m.Dir, identity).End(0)
	m.Host = s.Host
	m.Program = s.program
	return m
}

// start starts the agent that has the station's name.
func (s *station) start(flags ...string) *peer {
	s.net.t.Helper()
	m := s.machine(s.name)
	if err := os.Mkdir(filepath.Join(m.Dir, "files"), 0o700); err != nil {
		s.net.t.Fatal(err)
	}
	if !slices.Contains(flags, "--bind") {
		flags = append(flags, "--bind", "0.0.0.0:7946")
	}
	flags = append(flags, "--identity", s.name, "--files", "files", "--data-dir", "data")
	p := &peer{Agent: m.Agent(s.name, flags...), at: s, dir: m.Dir}
	echo := p.Parley("listen", "--topic", "echo", "--group", "at-"+s.name, "--exec", "cat")
	p.inbox = p.Parley("listen", "--topic", "default")
	echo.Await("listening at " + s.name)
	p.inbox.Await("listening at " + s.name)
	return p
}

// hubs starts two agents that every station can dial. The first is the seed.
func (w *internet) hubs() (hub, hub2 *peer) {
	w.t.Helper()
	return w.open("hub", seed).start(), w.open("hub2", "10.77.2.2").start("--join", seed)
}

// meet waits until all peers list each other as alive.
func meet(peers ...*peer) {
	peers[0].at.net.t.Helper()
	var names []string
	for _, p := range peers {
		names = append(names, p.Name)
	}
	for _, p := range peers {
		p.WaitStatus("alive", names...)
	}
}

// mustEcho fails the test unless a single request to a node or group is echoed.
func (p *peer) mustEcho(to, body string, flags ...string) {
	t := p.at.net.t
	t.Helper()
	if got := p.Parley(append([]string{"request", "--topic", "echo", to, body}, flags...)...).End(0); got != body {
		t.Fatalf("%s answered %q to %s, want %q", to, got, p.Name, body)
	}
}

// awaitAnswer repeats a request until it is answered.
func (p *peer) awaitAnswer(to *peer) {
	t := p.at.net.t
	t.Helper()
	testwait.For(t, to.Name+" answers "+p.Name, harness.Paced(func() bool {
		_, _, code := p.Run("request", "--topic", "echo", "--timeout", "2s", to.Name, "again")
		return code == 0
	}))
}

// mustPush fails the test unless a single push arrives.
func (p *peer) mustPush(to *peer, body string) {
	p.at.net.t.Helper()
	p.Parley("push", to.Name, body).End(0)
	to.inbox.Await(body)
}

func (p *peer) subscribe(topic string) *harness.Process {
	p.at.net.t.Helper()
	subscriber := p.Parley("subscribe", topic)
	subscriber.Await("subscribed")
	return subscriber
}

// fileSize is the size of the file that mustCopy sends.
const fileSize = 2 << 20

// mustCopy fails the test unless a file arrives unchanged.
func (p *peer) mustCopy(to *peer) {
	p.at.net.t.Helper()
	p.mustCopyWhile(to, func(*harness.Process) {})
}

// mustCopyWhile is like mustCopy but calls during once the command has started.
func (p *peer) mustCopyWhile(to *peer, during func(cp *harness.Process)) {
	t := p.at.net.t
	t.Helper()
	name, content := rand.Text(), make([]byte, fileSize)
	rand.Read(content)
	writeFile(t, filepath.Join(p.dir, name), string(content))
	cp := p.Parley("cp", name, to.Name+":")
	during(cp)
	cp.End(0)
	if readFile(t, filepath.Join(to.dir, "files", name)) != string(content) {
		t.Fatalf("the file that %s copied to %s differs from the original", p.Name, to.Name)
	}
}

// allAnswer waits until the peers list each other. Then each must answer the first request of every other.
func allAnswer(peers ...*peer) {
	peers[0].at.net.t.Helper()
	meet(peers...)
	everyPair(peers, func(from, to *peer) { from.mustEcho(to.Name, "hello") })
}

// exercise sends each kind of traffic in one direction, without a second attempt.
func (p *peer) exercise(to *peer) {
	p.at.net.t.Helper()
	p.mustEcho(to.Name, "hello")
	p.mustEcho("@at-"+to.Name, "job", "--wait")
	p.mustPush(to, "push-from-"+p.Name)
	subscriber := to.subscribe("news." + p.Name)
	p.Parley("publish", "--acked", "--require", "news."+p.Name, "news-from-"+p.Name).End(0)
	subscriber.Await("news-from-" + p.Name)
	p.mustCopy(to)
}

func bothWays(a, b *peer) {
	a.at.net.t.Helper()
	meet(a, b)
	a.exercise(b)
	b.exercise(a)
}

// wantLeaf checks that the agent has logged exactly once that it is a leaf.
func (p *peer) wantLeaf() {
	p.at.net.t.Helper()
	p.wantLeafLines(1)
}

// wantMember checks that the agent has never logged that it is a leaf.
func (p *peer) wantMember() {
	p.at.net.t.Helper()
	p.wantLeafLines(0)
}

func (p *peer) wantLeafLines(want int) {
	t := p.at.net.t
	t.Helper()
	if got := strings.Count(p.Err(), "this node is a leaf"); got != want {
		t.Errorf("%s has logged %d times that it is a leaf, want %d", p.Name, got, want)
	}
}
