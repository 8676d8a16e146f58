//go:build integration

package attack

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// nodeSpec is a node with a certificate, put together as a program would do it.
type nodeSpec struct {
	Dir       string // of its identity
	Bind      string // default: a free port of loopback
	Advertise string
	Profile   cluster.Profile // that of its cluster
	Leaf      cluster.LeafMode
	Seed      string // whom it joins; "" for the first one
	Asks      string // a node that it asks about a thousand times a second
}

// nodeReport is what a node says of itself.
type nodeReport struct {
	Members    []cluster.Member
	Heard      []string // what its program got: who said it, and what
	Stats      nodeStats
	Goroutines int
	Heap       int64 // bytes of objects; after settle those alive
	RSS        int64 // bytes; -1 where it is not known
	Lines      map[string]int
}

// nodeStats is all that a node counts, but for what it sends.
type nodeStats struct {
	Gossip              cluster.Stats
	Send, Request, Push unicast.KindStats
	Rep, Pull           sp.Stats
	Broadcast           broadcast.Stats
}

// Commands to a node, beside those to a target and to an asker. What follows is behind a space.
const (
	cmdAdvertise = "advertise" // a service and its URL
	cmdSend      = "send"      // a node; the answer is a sent
	cmdBroadcast = "broadcast" // a text
	cmdLeave     = "leave"
)

// sendResult is what became of a message.
type sendResult struct{ Outcome, Error string }

// runNode lives until standard input ends.
func runNode(spec nodeSpec) error {
	sys := openSystem()
	lines := &lineCounter{lines: make(map[string]int)}
	log := slog.New(lines)
	security, err := cluster.LoadSecurity(spec.Dir)
	if err != nil {
		return err
	}
	if spec.Bind == "" {
		spec.Bind = "127.0.0.1:0"
	}
	node, err := cluster.Start(cluster.Config{Security: security, Bind: spec.Bind, Advertise: spec.Advertise, Profile: spec.Profile, Leaf: spec.Leaf, Logger: log})
	if err != nil {
		return err
	}
	defer node.Close()
	heard := &inbox{}
	mail, err := unicast.Listen(node, heard, unicast.Config{Logger: log})
	if err != nil {
		return err
	}
	defer mail.Close()
	all, err := broadcast.Open(node, mail, broadcast.HandlerFunc(heard.all), broadcast.Config{Logger: log})
	if err != nil {
		return err
	}
	defer all.Close()
	ctx, cancel := context.WithTimeout(context.Background(), soon)
	defer cancel()
	if spec.Seed != "" {
		if _, err := node.Join(ctx, spec.Seed); err != nil {
			return err
		}
	}
	d := &diary{}
	if spec.Asks != "" {
		if err := node.WaitForNode(ctx, spec.Asks, unicast.ServiceRep); err != nil {
			return err
		}
		body := make([]byte, probeSize)
		d = newDiary(func(ctx context.Context) error {
			_, err := mail.Request(ctx, spec.Asks, topicProbe, body)
			return err
		})
	}
	defer d.close()

	answers := json.NewEncoder(os.Stdout)
	if err := answers.Encode(hello{URL: node.Addr()}); err != nil {
		return err
	}
	report := func(settled bool) nodeReport {
		if settled {
			for range 3 { // pools keep what they have for two
				runtime.GC()
			}
		}
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		s := mail.Stats()
		return nodeReport{
			Members: node.Members(), Heard: heard.list(), Goroutines: runtime.NumGoroutine(), Heap: int64(m.HeapAlloc), RSS: sys.rss(), Lines: lines.snapshot(),
			Stats: nodeStats{Gossip: node.Stats(), Send: s.Send, Request: s.Request, Push: s.Push, Rep: s.RepListener, Pull: s.PullListener, Broadcast: all.Stats()},
		}
	}
	commands := bufio.NewScanner(os.Stdin)
	for commands.Scan() {
		var answer any
		verb, rest, _ := strings.Cut(commands.Text(), " ")
		switch verb {
		case cmdLook, cmdSettle:
			answer = report(verb == cmdSettle)
		case cmdTell:
			answer = d.tell()
		case cmdAdvertise:
			service, url, _ := strings.Cut(rest, " ")
			answer = resultOf(node.Advertise(service, url))
		case cmdBroadcast:
			answer = resultOf(all.BestEffort("news", []byte(rest)))
		case cmdSend:
			to, within, _ := strings.Cut(rest, " ")
			timeout, _ := time.ParseDuration(within)
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			answer = resultOf(mail.Send(ctx, to, "secret", []byte("for "+to+" only")))
			cancel()
		case cmdLeave:
			answer = resultOf(node.Leave(context.Background()))
		}
		if err := answers.Encode(answer); err != nil {
			return err
		}
	}
	return nil
}

func resultOf(err error) (s sendResult) {
	if err != nil {
		s.Error = err.Error()
	}
	if e, ok := err.(*unicast.Error); ok {
		s.Outcome = e.Outcome.String()
	}
	return s
}

// topicProbe is of the requests that are not noted down.
const topicProbe = "probe"

// inbox is a program that notes down what it gets.
type inbox struct {
	mu    sync.Mutex
	texts []string
}

func (h *inbox) note(from, topic string, body []byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.texts = append(h.texts, fmt.Sprintf("%s %s %s", from, topic, body))
}

func (h *inbox) list() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append([]string{}, h.texts...)
}

func (h *inbox) Handle(_ context.Context, m unicast.Message) ([]byte, error) {
	if m.Topic != topicProbe {
		h.note(m.From, m.Topic, m.Body)
	}
	return m.Body, nil
}

func (h *inbox) all(_ context.Context, m broadcast.Message) error {
	h.note(m.From, m.Topic, m.Body)
	return nil
}
