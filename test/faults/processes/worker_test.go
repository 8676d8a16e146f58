//go:build integration && unix

package processes

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/preset"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/chaos"
	"github.com/parley-mesh/parley/test/tools/history"
	"github.com/parley-mesh/parley/unicast"
)

type workerConfig struct {
	Name    string
	Life    uint64 // instance number, starting at 1
	Cluster string
	Bind    string
	Seeds   []string // gossip addresses
	Peers   []string // names of the nodes to send to
	Log     string   // history file; if empty, the pipe on descriptor 3
	Reroute bool     // whether the parent provides a proxy for each service
	Files   uint64   // descriptor limit; 0 for none
	Pace    time.Duration
	Timeout time.Duration // of each call
	Busy    bool          // start sending without waiting for "go"

	Agent       bool            // use the agent's settings instead of the library's defaults
	RestartWait time.Duration   // see unicast.Config
	Profile     cluster.Profile // default cluster.Local

	Slow  time.Duration // handler delay per message
	Flood string        // peer that gets pushes only after "flood", and then at full speed
	Soak  time.Duration // interval between a sender's 1 KiB messages; replaces all other traffic
}

func (c workerConfig) process() string { return processName(c.Name, c.Life) }

func processName(name string, life uint64) string { return fmt.Sprintf("%s#%d", name, life) }

// queueBytes limits the pushes queued for one peer.
const queueBytes = 1 << 20

// maxPush is an upper bound on the size of a push, including its envelope.
const maxPush = 9 << 10

// A worker is a node in a child process. It reads these commands from standard input, one per line:
//   - go: start sending to all peers
//   - mark N: print "reached N NAME" once per peer, when a later call to it succeeds
//   - hoard: use up all file descriptors, until release
//   - flood: print the usage, reset the latencies, and start flooding
//   - usage: print "usage RESIDENT P50 P99 CALLS", in bytes and nanoseconds
//   - stop: stop sending, and print "stopped" when all calls have returned
//   - leave: stop, shut down and exit
//
// It also prints "ready ADDR", "sees NAME…" when the members change, and "queued" ten times per second while the
// flood queue is more than half full. With Reroute it prints "advertise SERVICE PORT" at startup, and the parent
// replies "at HOST:PORT".
type worker struct {
	cfg    workerConfig
	random *rand.Rand
	log    *history.Log
	node   *parley.Node
	me     *history.Node
	mark   atomic.Int64
	took   atomic.Pointer[chaos.Times] // call latencies, excluding the flooded peer

	stop    context.CancelFunc
	ctx     context.Context    // cancelled by stop
	release context.CancelFunc // stops the latest hoard
	calls   sync.WaitGroup     // senders
	rest    sync.WaitGroup     // watchers, which exit with the node or ctx

	mu sync.Mutex // guards standard output
}

func work(cfg workerConfig) error {
	w := &worker{cfg: cfg, random: testwait.Rand(cfg.process())}
	w.took.Store(new(chaos.Times))
	w.ctx, w.stop = context.WithCancel(context.Background())
	defer w.stop()
	var err error
	if w.cfg.Log == "" {
		w.log = history.NewLog(os.NewFile(3, "log"), w.cfg.process())
	} else if w.log, err = history.OpenLog(w.cfg.Log, w.cfg.process()); err != nil {
		return err
	}
	defer w.log.Close()
	if n := w.cfg.Files; n > 0 {
		if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: n, Max: n}); err != nil {
			return err
		}
	}
	w.node, err = parley.Start(w.nodeConfig())
	if err != nil {
		return err
	}
	defer w.node.Close()
	in := bufio.NewScanner(os.Stdin)
	if w.cfg.Reroute {
		if err := w.reroute(in); err != nil {
			return err
		}
	}
	w.me = w.log.Node(w.cfg.Name, w.cfg.Life) // before the first message
	if err := w.node.Join(w.ctx); err != nil {
		return err
	}
	w.rest.Go(w.watchMembers)
	w.rest.Go(w.watchQueues)
	w.printLine("ready %s", w.node.Addr())
	if w.cfg.Busy {
		w.send()
	}
	for in.Scan() {
		command, rest, _ := strings.Cut(in.Text(), " ")
		switch command {
		case "go":
			w.send()
		case "mark":
			var n int64
			if _, err := fmt.Sscan(rest, &n); err != nil {
				return err
			}
			w.mark.Store(n)
		case "hoard":
			ctx, cancel := context.WithCancel(w.ctx)
			w.release = cancel
			w.rest.Go(func() { hoard(ctx) })
		case "release":
			w.release()
		case "flood":
			w.usage()
			w.took.Store(new(chaos.Times))
			w.flood()
		case "usage":
			w.usage()
		case "stop":
			w.stop()
			w.calls.Wait()
			w.printLine("stopped")
		case "leave":
			return w.leave()
		}
	}
	return in.Err()
}

func (w *worker) nodeConfig() parley.Config {
	cfg := parley.Config{
		Name: w.cfg.Name, Bind: w.cfg.Bind, Seeds: w.cfg.Seeds,
		Handler: handlers{w}, Logger: slog.New(slog.NewTextHandler(os.Stderr, nil)),
		Cluster: cluster.Config{Cluster: w.cfg.Cluster, Profile: cmp.Or(w.cfg.Profile, cluster.Local)},
		Mail:    unicast.Config{QueueBytes: queueBytes, RestartWait: w.cfg.RestartWait},
	}
	cfg.Insecure = !strings.HasPrefix(cfg.Bind, "127.") // in a network namespace
	if w.cfg.Agent {
		preset.Agent(&cfg)
	}
	return cfg
}

// leave shuts the node down gracefully.
func (w *worker) leave() error {
	w.stop()
	w.calls.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), testwait.Limit)
	defer cancel()
	begun := time.Now()
	err := w.node.Shutdown(ctx)
	w.rest.Wait()
	w.me.Down()
	w.me.Shutdown(begun, err)
	return errors.Join(err, w.log.Close())
}

func (w *worker) printLine(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	fmt.Printf(format+"\n", args...)
}

// reroute advertises the parent's proxies instead of the node's own ports. It must run before the node joins.
func (w *worker) reroute(parent *bufio.Scanner) error {
	for _, service := range []string{unicast.ServiceRep, unicast.ServicePull} {
		own, err := w.node.Cluster.Lookup(w.cfg.Name, service)
		if err != nil {
			return err
		}
		address, err := url.Parse(own.URL)
		if err != nil {
			return err
		}
		w.printLine("advertise %s %s", service, address.Port())
		if !parent.Scan() {
			return errors.New("no proxy")
		}
		if err := w.node.Cluster.Advertise(service, "tcp://"+strings.TrimPrefix(parent.Text(), "at ")); err != nil {
			return err
		}
	}
	return nil
}

// watchMembers prints and records the live members until the node closes.
func (w *worker) watchMembers() {
	events := w.node.Cluster.Events(context.Background())
	last := ""
	look := func() {
		var names []string
		for _, m := range w.node.Cluster.Members() { // sorted by name
			if m.Status == cluster.Alive {
				names = append(names, m.Name)
			}
		}
		if now := strings.Join(names, " "); now != last && w.node.Cluster.Err() == nil {
			last = now
			w.me.Sees(names...)
			w.printLine("sees %s", now)
		}
	}
	look()
	for range events {
		look()
	}
}

// watchQueues records the queued bytes until the worker stops. The limit allows for one extra push, because a partly
// written message still counts in full while its written bytes already free capacity.
func (w *worker) watchQueues() {
	limit := queueBytes + maxPush
	if w.cfg.Flood == "" {
		limit *= len(w.cfg.Peers)
	}
	for w.ctx.Err() == nil {
		queued := int(w.node.Mail.Stats().PushesQueuedBytes)
		w.me.Queue("pushes", int64(queued), int64(limit))
		if w.cfg.Flood != "" && 2*queued > limit {
			w.printLine("queued")
		}
		w.pause(100 * time.Millisecond)
	}
}

func (w *worker) usage() {
	took := w.took.Load()
	p50, _ := took.Quantile(0.5)
	p99, calls := took.Quantile(0.99)
	w.printLine("usage %d %d %d %d", resident(), p50, p99, calls)
}

// pause sleeps for d or until the worker stops.
func (w *worker) pause(d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-w.ctx.Done():
	}
}

type handlers struct{ w *worker }

func (h handlers) Handle(ctx context.Context, m unicast.Message) ([]byte, error) {
	return h.w.handle(ctx, m)
}
func (h handlers) HandleStream(ctx context.Context, s *unicast.Stream) error {
	return h.w.receive(ctx, s)
}

// receive handles a stream's messages in order.
func (w *worker) receive(ctx context.Context, s *unicast.Stream) error {
	for {
		msg, err := s.Recv(ctx)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		w.me.Handled(msg)
	}
}

var errFails = errors.New("this one fails")

// fails reports whether the handler returns an error for m. Both ends can compute it.
func fails(m *history.Message) bool { return m.Sum%32 == 0 }

func (w *worker) handle(ctx context.Context, in unicast.Message) (reply []byte, err error) {
	m, handling, ok := w.me.Handle(in.Body)
	if !ok {
		return nil, nil
	}
	defer func() { handling.Done(err) }()
	if w.cfg.Soak > 0 {
		return nil, nil
	}
	time.Sleep(w.cfg.Slow)
	if m.Sum%8 == 0 {
		time.Sleep(time.Duration(m.Sum%2000) * time.Microsecond)
	}
	if in.Kind != codec.KindPush && fails(m) {
		return nil, errFails
	}
	return m.Reply(w.cfg.Name, w.size()).Append(nil), nil
}

// size returns a random message size, usually a small one.
func (w *worker) size() int {
	if w.random.IntN(50) == 0 {
		return w.random.IntN(64 << 10)
	}
	return history.MinSize + w.random.IntN(1<<10)
}

// hoard takes every free file descriptor, including those freed later, until ctx is done.
func hoard(ctx context.Context) {
	var held []*os.File
	defer func() {
		for _, f := range held {
			_ = f.Close()
		}
	}()
	for ctx.Err() == nil {
		f, err := os.Open(os.DevNull)
		if err != nil {
			time.Sleep(time.Millisecond)
			continue
		}
		held = append(held, f)
	}
}

// resident returns the process's resident memory in bytes, or 0 if it is unknown.
func resident() int {
	text, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		return 0
	}
	var size, pages int
	if _, err := fmt.Sscan(string(text), &size, &pages); err != nil {
		return 0
	}
	return pages * os.Getpagesize()
}
