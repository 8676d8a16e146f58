package outbox_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// These variables make the test binary run as a child sender or receiver.
const (
	envRole    = "PARLEY_CHILD_OUTBOX_ROLE" // sender, receiver, or drain (a sender that puts nothing)
	envDir     = "PARLEY_CHILD_OUTBOX_DIR"
	envSeed    = "PARLEY_CHILD_OUTBOX_SEED" // gossip address of the seed node
	envCluster = "PARLEY_CHILD_OUTBOX_CLUSTER"

	writers = 4
)

// TestKill sends SIGKILL to the sender and the receiver at random times. Acknowledged messages must take effect
// exactly once and in order, and others at most once. Half of the writers request results, and none may be lost.
// PARLEY_TEST_COUNT sets the number of kills.
func TestKill(t *testing.T) {
	testwait.Heavy(t)
	if testing.Short() {
		t.Skip("starts processes and kills them")
	}
	if runtime.GOOS == "windows" {
		t.Skip("no kill -9 on Windows")
	}
	kills := testwait.Count(5)
	random := testwait.Rand(t.Name())
	h := &killHarness{t: t, dir: t.TempDir(), cluster: "kill-" + rand.Text()[:8]}
	seed, err := cluster.Start(h.config("seed"))
	if err != nil {
		t.Fatal(err)
	}
	defer seed.Close()
	h.seed = seed.Addr()

	procs := map[string]*exec.Cmd{"sender": h.start("sender"), "receiver": h.start("receiver")}
	defer func() {
		for _, p := range procs {
			kill(p)
		}
	}()
	killed := map[string]int{}
	for n := range kills {
		role := "sender"
		if random.IntN(2) == 0 {
			role = "receiver"
		}
		killed[role]++
		// Wait until both processes have made progress, so that the kill interrupts real work.
		puts, effects := h.lines("ok"), h.lines("handled")
		testwait.For(t, fmt.Sprintf("puts and effects flow before kill %d", n+1), func() bool {
			return h.lines("ok") > puts+2 && h.lines("handled") > effects+2
		})
		time.Sleep(time.Duration(random.IntN(30_000)) * time.Microsecond) // randomizes the moment of the kill
		kill(procs[role])
		procs[role] = h.start(role)
	}
	kill(procs["sender"])
	procs["sender"] = h.start("drain")
	testwait.For(t, "all is delivered", func() bool { return h.lines("drained") > 0 })
	kill(procs["receiver"])
	h.verify(killed)
}

type killHarness struct {
	t                  *testing.T
	dir, seed, cluster string
}

func (h *killHarness) config(name string) cluster.Config {
	return cluster.Config{Name: name, Cluster: h.cluster, Bind: "127.0.0.1:0", Profile: cluster.Local, Logger: quiet}
}

var quiet = slog.New(slog.NewTextHandler(io.Discard, nil))

func (h *killHarness) start(role string) *exec.Cmd {
	h.t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), envRole+"="+role, envDir+"="+h.dir, envSeed+"="+h.seed, envCluster+"="+h.cluster)
	cmd.Stderr = &tail{t: h.t, role: role}
	if err := cmd.Start(); err != nil {
		h.t.Fatal(err)
	}
	return cmd
}

// A tail logs a child's standard error, which should stay empty.
type tail struct {
	t    *testing.T
	role string
}

func (w *tail) Write(p []byte) (int, error) {
	w.t.Logf("%s: %s", w.role, bytes.TrimSpace(p))
	return len(p), nil
}

func kill(cmd *exec.Cmd) {
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
}

func (h *killHarness) lines(log string) int {
	b, _ := os.ReadFile(filepath.Join(h.dir, log))
	return bytes.Count(b, []byte("\n"))
}

func (h *killHarness) read(log string) map[string]bool {
	f, err := os.Open(filepath.Join(h.dir, log))
	if err != nil {
		h.t.Fatal(err)
	}
	defer f.Close()
	set := make(map[string]bool)
	for s := bufio.NewScanner(f); s.Scan(); {
		set[s.Text()] = true
	}
	return set
}

func (h *killHarness) verify(killed map[string]int) {
	in, err := outbox.OpenInboxAlone(filepath.Join(h.dir, "receiver"), "receiver",
		outbox.HandlerFunc(func(context.Context, *outbox.Tx, outbox.Message) error { return nil }), outbox.InboxConfig{Logger: quiet})
	if err != nil {
		h.t.Fatal(err)
	}
	defer in.Close()
	acked, tried := h.read("ok"), h.read("try")
	seen, last, total := make(map[string]bool), make(map[string]int), 0
	err = in.View(func(tx *outbox.Tx) error {
		for _, v := range tx.Range("effects", nil) {
			body := string(v)
			writer, number, _ := strings.Cut(body, " ")
			n, err := strconv.Atoi(number)
			if err != nil {
				return err
			}
			if seen[body] {
				h.t.Errorf("%q took effect twice", body)
			}
			if !tried[body] {
				h.t.Errorf("%q took effect but was never put", body)
			}
			if n <= last[writer] {
				h.t.Errorf("%q took effect after number %d", body, last[writer])
			}
			seen[body], last[writer] = true, n
			total++
		}
		return nil
	})
	if err != nil {
		h.t.Fatal(err)
	}
	lost := 0
	for body := range acked {
		if !seen[body] {
			lost++
			h.t.Errorf("%q was acknowledged and has no effect", body)
		}
	}
	h.t.Logf("%v killed; %d tried, %d acknowledged, %d effects, %d calls of the handler, %d lost",
		killed, len(tried), len(acked), total, h.lines("handled"), lost)
}

// checkResults compares the result of each acknowledged job with its body.
func (h *killHarness) checkResults(out *outbox.Outbox) error {
	jobs, err := os.ReadFile(filepath.Join(h.dir, "jobs"))
	if err != nil {
		return err
	}
	for line := range strings.SplitSeq(strings.TrimSpace(string(jobs)), "\n") {
		name, body, _ := strings.Cut(line, " ")
		id, _ := outbox.ParseID(name)
		if j, err := out.Job(id); err != nil || string(j.Result) != body {
			return fmt.Errorf("the job %q has the result %q: %v %s", line, j.Result, err, j.Text)
		}
	}
	return nil
}

// child runs a child process until it is killed.
func child(role string) {
	if err := runRole(role); err != nil {
		fmt.Fprintln(os.Stderr, role+":", err)
		os.Exit(1)
	}
	select {}
}

func runRole(role string) error {
	h := &killHarness{dir: os.Getenv(envDir), seed: os.Getenv(envSeed), cluster: os.Getenv(envCluster)}
	name := strings.Replace(role, "drain", "sender", 1)
	ctx := context.Background()
	node, err := cluster.Start(h.config(name))
	if err != nil {
		return err
	}
	mail, err := unicast.Listen(node, unicast.NewMux(), unicast.Config{Logger: quiet})
	if err != nil {
		return err
	}
	log := func(name string) func(string) {
		f, err := os.OpenFile(filepath.Join(h.dir, name), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
		return func(line string) {
			if err == nil {
				_, err = f.WriteString(line + "\n") // a single write, so that a kill leaves no partial line
			}
			if err != nil {
				fmt.Fprintln(os.Stderr, err)
			}
		}
	}
	dir := filepath.Join(h.dir, name)
	if role == "receiver" {
		handled := log("handled")
		if _, err := outbox.OpenInbox(dir, mail, node, outbox.HandlerFunc(func(_ context.Context, tx *outbox.Tx, m outbox.Message) error {
			handled(string(m.Body))
			tx.SetResult(m.Body)
			n := uint64(0)
			if v := tx.Get("count", []byte("n")); v != nil {
				n = binary.BigEndian.Uint64(v)
			}
			key := binary.BigEndian.AppendUint64(nil, n+1)
			return errors.Join(tx.Put("effects", key, m.Body), tx.Put("count", []byte("n"), key))
		}), outbox.InboxConfig{Logger: quiet}); err != nil {
			return err
		}
		_, err = node.Join(ctx, h.seed)
		return err
	}
	out, err := outbox.Open(dir, mail, node, outbox.Config{Logger: quiet})
	if err != nil {
		return err
	}
	if _, err := node.Join(ctx, h.seed); err != nil {
		return err
	}
	if role == "drain" {
		if err := out.Flush(ctx); err != nil {
			return err
		}
		if s := out.Stats(); s.Dead+s.Damaged+s.Vanished+s.Missed+s.Diverged > 0 {
			return fmt.Errorf("%+v", s)
		}
		if err := h.checkResults(out); err != nil {
			return err
		}
		log("drained")("all")
		return nil
	}
	try, ok, job := log("try"), log("ok"), log("jobs")
	var lives sync.WaitGroup
	for w := range writers {
		lives.Go(func() {
			for n := time.Now().UnixNano(); ; n++ { // each restart continues with higher numbers
				body := fmt.Sprintf("w%d %d", w, n)
				try(body)
				opts := outbox.Options{Result: w%2 == 0}
				id, err := out.Put(ctx, "receiver", "topic", []byte(body), opts)
				if err != nil {
					fmt.Fprintln(os.Stderr, err)
					return
				}
				if opts.Result {
					job(id.String() + " " + body)
				}
				ok(body)
				time.Sleep(200 * time.Microsecond)
			}
		})
	}
	return nil
}
