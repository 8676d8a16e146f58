//go:build integration && unix

package processes

import (
	"crypto/rand"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/chaos"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/test/tools/history"
)

// envReleased holds the path of this package's test binary from the released version. If it is set, every second worker
// runs that binary, and each restart switches a worker's version.
const envReleased = "PARLEY_CHILD_RELEASED_WORKER"

// cycles returns PARLEY_TEST_COUNT and true, or short and false if it is unset.
func cycles(short int) (n int, long bool) {
	return testwait.Count(short), testwait.Count(0) > 0
}

// pace returns the interval between a sender's calls. It is longer when scenarios share the machine.
func pace() time.Duration {
	if testwait.Timed() {
		return 40 * time.Millisecond
	}
	return 200 * time.Millisecond
}

// A scenario is a cluster of worker processes and their recorded history.
type scenario struct {
	t       *testing.T
	random  *mathrand.Rand
	dir     string
	cluster string
	names   []string
	hosts   []*harness.Host // one per worker; nil runs all on loopback
	plan    *chaos.Plan     // faults of the proxies between workers; nil for no proxies
	pace    time.Duration
	timeout time.Duration       // per call; shorter than the faults in scenarios where calls may fail
	files   uint64              // see workerConfig
	soak    time.Duration       // see workerConfig
	change  func(*workerConfig) // adjusts the configuration of individual workers
	pipes   []io.Reader         // the workers' histories in a soak test
	spawned func()              // called after the workers start and before they send
	bounds  history.Bounds
	rec     *history.Log
	logs    []string
	all     []*member // the latest instance of each worker, in the order of names
	marks   int

	mu      sync.Mutex
	proxies []*chaos.Proxy
}

// A member is one instance of a worker process.
type member struct {
	*harness.Process
	w    *scenario
	name string
	life uint64

	mu      sync.Mutex
	addr    string
	sees    string
	reached map[string]int // the latest mark, by peer name
	stopped bool
	usage   []usage
	queued  int // number of "queued" lines
}

// usage is a worker's report of its memory and latency.
type usage struct {
	resident, calls int
	p50, p99        time.Duration
}

// newScenario starts n workers and makes them send once they all see each other.
func newScenario(t *testing.T, n int, options ...func(*scenario)) *scenario {
	t.Helper()
	w := &scenario{t: t, random: testwait.Rand(t.Name()), bounds: history.RealTime(), dir: t.TempDir(), cluster: rand.Text()[:8], pace: pace(), timeout: 3 * time.Second}
	for i := range n {
		w.names = append(w.names, fmt.Sprintf("node%d", i+1))
	}
	for _, option := range options {
		option(w)
	}
	w.logs = append(w.logs, filepath.Join(w.dir, "parent"))
	var err error
	if w.rec, err = history.OpenLog(w.logs[0], "parent"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		for _, p := range w.proxies {
			p.Close()
		}
	})
	for i := range n {
		w.all = append(w.all, w.spawn(i, 1, false))
	}
	if w.spawned != nil {
		w.spawned()
	}
	w.converge()
	for _, m := range w.all {
		m.command("go")
	}
	w.waitForTraffic()
	return w
}

// patient is the option for scenarios in which no call may fail. On a busy machine a worker can stall for the 3 s
// after which cluster.Local lists it as failed, which would fail the calls to it.
func patient(w *scenario) {
	w.timeout = testwait.Limit / 2
	if !testwait.Timed() {
		w.change = func(cfg *workerConfig) { cfg.RestartWait, cfg.Profile = w.timeout, cluster.LAN }
	}
}

// spawn starts an instance of a worker and waits until it is ready.
func (w *scenario) spawn(i int, life uint64, busy bool) *member {
	w.t.Helper()
	m := &member{w: w, name: w.names[i], life: life, reached: make(map[string]int)}
	cfg := workerConfig{
		Name: m.name, Life: life, Cluster: w.cluster, Bind: "127.0.0.1:0", Log: filepath.Join(w.dir, m.process()),
		Reroute: w.plan != nil, Files: w.files, Pace: w.pace, Timeout: w.timeout, Busy: busy, Soak: w.soak,
		Agent: i%2 == 0,
	}
	for j, name := range w.names {
		if j == i {
			continue
		}
		cfg.Peers = append(cfg.Peers, name)
		if j < len(w.all) {
			cfg.Seeds = append(cfg.Seeds, w.all[j].address())
		}
	}
	if w.change != nil {
		w.change(&cfg)
	}
	var host *harness.Host
	if w.hosts != nil {
		host = w.hosts[i]
		cfg.Bind = host.IP + ":7946"
	}
	var files []*os.File
	if w.soak > 0 {
		cfg.Log = ""
		r, end, err := os.Pipe()
		if err != nil {
			w.t.Fatal(err)
		}
		w.t.Cleanup(func() { _ = r.Close() })
		defer end.Close()
		w.pipes = append(w.pipes, r)
		files = []*os.File{end}
	}
	cmd := harness.Self(w.t, host, "worker", cfg)
	if path := os.Getenv(envReleased); path != "" && (uint64(i)+life)%2 == 0 {
		env := append(cmd.Env, "PARLEY_TEST_FAULTS_WORKER="+cmd.Args[len(cmd.Args)-1])
		cmd = host.Command(path)
		cmd.Env = env
		w.t.Logf("%s runs the release", m.process())
	}
	cmd.ExtraFiles, cmd.Stdout = files, harness.Lines(m.handleLine)
	m.mu.Lock() // handleLine answers through m.Process
	m.Process = harness.Launch(w.t, cmd)
	m.mu.Unlock()
	if cfg.Log != "" {
		w.logs = append(w.logs, cfg.Log)
	}
	m.Until("it is ready", func() bool { return m.address() != "" })
	return m
}

func (m *member) process() string { return processName(m.name, m.life) }

// handleLine records a line of the worker's output.
func (m *member) handleLine(line string) {
	what, rest, _ := strings.Cut(line, " ")
	m.mu.Lock()
	defer m.mu.Unlock()
	switch what {
	case "ready":
		m.addr = rest
	case "sees":
		m.sees = rest
	case "stopped":
		m.stopped = true
	case "usage":
		var u usage
		if _, err := fmt.Sscan(rest, &u.resident, (*int64)(&u.p50), (*int64)(&u.p99), &u.calls); err != nil {
			m.w.rec.Wrong("%s said %q", m.process(), line)
		}
		m.usage = append(m.usage, u)
	case "queued":
		m.queued++
	case "reached":
		mark, name, _ := strings.Cut(rest, " ")
		n, _ := strconv.Atoi(mark)
		m.reached[name] = max(m.reached[name], n)
	case "advertise":
		_, port, _ := strings.Cut(rest, " ")
		m.command("at " + m.w.proxy("127.0.0.1:"+port))
	default:
		m.w.rec.Wrong("%s said %q", m.process(), line)
	}
}

// proxy starts a proxy to target and returns its address.
func (w *scenario) proxy(target string) string {
	p, err := chaos.Listen(chaos.Config{Target: target, Plan: *w.plan, Seed: w.random.Uint64()})
	if err != nil {
		w.rec.Wrong("%v", err)
		return target
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.proxies = append(w.proxies, p)
	return p.Addr()
}

// waitUsage waits for the worker's nth usage report and returns it.
func (m *member) waitUsage(n int) (u usage) {
	m.w.t.Helper()
	m.Until("it reports its usage", func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		if len(m.usage) >= n {
			u = m.usage[n-1]
		}
		return len(m.usage) >= n
	})
	return u
}

func (m *member) address() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.addr
}

func (m *member) command(line string) { m.Type(line + "\n") }

// converge waits until every worker lists all workers as alive.
func (w *scenario) converge() {
	w.t.Helper()
	all := slices.Sorted(slices.Values(w.names))
	for _, m := range w.all {
		m.Until("it sees all", func() bool {
			m.mu.Lock()
			defer m.mu.Unlock()
			return m.sees == strings.Join(all, " ")
		})
	}
}

// waitForTraffic waits until every worker has reached every other with a new call.
func (w *scenario) waitForTraffic() {
	w.t.Helper()
	w.marks++
	for _, m := range w.all {
		m.command("mark " + strconv.Itoa(w.marks))
	}
	for _, m := range w.all {
		for _, to := range w.names {
			m.Until("it reaches "+to, func() bool {
				m.mu.Lock()
				defer m.mu.Unlock()
				return to == m.name || m.reached[to] == w.marks
			})
		}
	}
}

// restart replaces an exited worker with a new instance, which starts sending immediately.
func (w *scenario) restart(i int) { w.all[i] = w.spawn(i, w.all[i].life+1, true) }

// leave shuts the worker down and waits for it to exit successfully.
func (m *member) leave() {
	m.w.t.Helper()
	m.command("leave")
	m.End(0)
}

// check lets the workers send until the floor is reached, stops them, and verifies all guarantees.
func (w *scenario) check(floor history.Floor) history.Report {
	w.t.Helper()
	if !testwait.Timed() {
		floor.PerSecond = 0
		// The validators skip a fault if the next one follows before its effect is recorded.
		for _, p := range []history.Promise{history.Heal, history.Restart, history.Membership} {
			if floor.Checked[p] > 1 {
				floor.Checked[p] = 1
			}
		}
		for end := time.Now().Add(testwait.Limit); !w.reached(floor) && time.Now().Before(end); {
			time.Sleep(250 * time.Millisecond)
		}
	}
	w.finish()
	return w.load().Verify(w.t, floor)
}

func (w *scenario) reached(floor history.Floor) bool { return w.load().Check().Short(floor) == nil }

// load reads what has been recorded so far.
func (w *scenario) load() *history.History {
	w.t.Helper()
	h, err := history.Load(w.bounds, w.logs...)
	if err != nil {
		w.t.Fatal(err)
	}
	return h
}

// wantNoErrors fails the test if any call failed for a reason other than its handler. The faults were over long
// before the deadlines, so retries should have hidden them.
func (w *scenario) wantNoErrors(r history.Report) {
	w.t.Helper()
	for _, kind := range []history.Kind{history.Send, history.Request} {
		if t := r.Kinds[kind]; t.OK+t.Failed != t.Sent {
			w.t.Errorf("avoidable errors in %s calls: %v\n%s", kind, t, strings.Join(r.Errors[kind], "\n"))
		}
	}
}

// finish stops all workers and closes the history.
func (w *scenario) finish() {
	w.t.Helper()
	for _, m := range w.all {
		m.command("stop")
	}
	for _, m := range w.all {
		m.Until("it stops", func() bool {
			m.mu.Lock()
			defer m.mu.Unlock()
			return m.stopped
		})
	}
	w.converge()
	if err := w.rec.Close(); err != nil {
		w.t.Error(err)
	}
	for _, m := range w.all {
		m.Kill()
	}
}

// scaleChecks multiplies the required number of checks of each guarantee by n.
func scaleChecks(n int, checked map[history.Promise]int) map[history.Promise]int {
	for p := range checked {
		checked[p] *= n
	}
	return checked
}
