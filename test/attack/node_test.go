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

// A nodeSpec configures a node process that has a certificate.
type nodeSpec struct {
	Dir       string // identity directory
	Bind      string // default: a free loopback port
	Advertise string
	Profile   cluster.Profile
	Leaf      cluster.LeafMode
	Seed      string // address to join; "" for the first node
	Asks      string // a node to send about 100 requests per second to
}

type nodeReport struct {
	Members    []cluster.Member
	Heard      []string // received messages: sender, topic and body
	Stats      nodeStats
	Goroutines int
	Heap       int64 // heap bytes; only live objects after settle
	RSS        int64 // bytes; -1 if unknown
	Lines      map[string]int
}

// nodeStats holds a node's counters.
type nodeStats struct {
	Gossip              cluster.Stats
	Send, Request, Push unicast.KindStats
	Rep, Pull           sp.Stats
	Broadcast           broadcast.Stats
}

// A node accepts these commands in addition to those of a target and an asker. Arguments follow after a space.
const (
	cmdAdvertise = "advertise" // takes a service and its URL
	cmdSend      = "send"      // takes a node and a timeout; returns a sendResult
	cmdBroadcast = "broadcast" // takes a text
	cmdLeave     = "leave"
)

type sendResult struct{ Outcome, Error string }

// runNode runs until standard input is closed.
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
	d := &prober{}
	if spec.Asks != "" {
		if err := node.WaitForNode(ctx, spec.Asks, unicast.ServiceRep); err != nil {
			return err
		}
		body := make([]byte, probeSize)
		d = newProber(func(ctx context.Context) error {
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
			for range 3 { // a sync.Pool keeps objects for two collections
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
		case cmdLatencies:
			answer = d.drain()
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

// Requests on topicProbe are not recorded.
const topicProbe = "probe"

// An inbox is a handler that records the messages it receives.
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
