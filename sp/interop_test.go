package sp_test

import (
	"bytes"
	"context"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// A cat is a third-party SP command-line tool: NNG's nngcat or nanomsg's nanocat.
type cat struct {
	name, dial, listen string
}

var cats = []cat{
	{name: "nngcat", dial: "--dial", listen: "--listen"},
	{name: "nanocat", dial: "--connect", listen: "--bind"},
}

func eachCat(t *testing.T, f func(*testing.T, cat)) {
	for _, c := range cats {
		t.Run(c.name, func(t *testing.T) {
			if _, err := exec.LookPath(c.name); err != nil {
				t.Skipf("%s is not installed (Debian: nng-utils, nanomsg-utils)", c.name)
			}
			f(t, c)
		})
	}
}

// run starts the tool. output returns what the tool has printed so far.
func (c cat) run(t *testing.T, args ...string) (output func() string, exited <-chan struct{}) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	cmd := exec.CommandContext(ctx, c.name, args...)
	out := &syncBuffer{}
	cmd.Stdout, cmd.Stderr = out, out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = cmd.Wait()
	}()
	t.Cleanup(func() {
		cancel()
		<-done
		if t.Failed() {
			t.Logf("%s %s printed:\n%s", c.name, strings.Join(args, " "), out.String())
		}
	})
	return out.String, done
}

func TestForeignReqToReplier(t *testing.T) {
	eachCat(t, func(t *testing.T, c cat) {
		rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte { return bytes.ToUpper(in.Body) }, sp.Config{})
		args := []string{"--req", c.dial, rep.URL(), "--data", "hello", "--ascii"}
		output, _ := c.run(t, args...)
		testwait.For(t, "it prints the reply", func() bool { return strings.Contains(output(), "HELLO") })
	})
}

func TestForeignPushToPuller(t *testing.T) {
	eachCat(t, func(t *testing.T, c cat) {
		got := make(chan string, 10)
		pull := newPuller(t, func(_ context.Context, in sp.Inbound) { got <- string(in.Body) }, sp.Config{})
		args := []string{"--push", c.dial, pull.URL(), "--data", "hello"}
		if c.name == "nanocat" {
			args = append(args, "--interval", "1") // otherwise nanocat exits before it sends the message
		}
		c.run(t, args...)
		select {
		case b := <-got:
			if b != "hello" {
				t.Errorf("got %q, want \"hello\"", b)
			}
		case <-time.After(soon):
			t.Error("nothing arrived")
		}
	})
}

func TestRequesterToForeignRep(t *testing.T) {
	eachCat(t, func(t *testing.T, c cat) {
		url := "tcp://" + freeport.Addr(t)
		output, _ := c.run(t, "--rep", c.listen, url, "--data", "world", "--ascii")
		var req *sp.RequestConn
		testwait.For(t, "it listens", func() (ok bool) {
			var err error
			req, err = sp.DialRequestConn(within(t, soon), url, quiet(sp.Config{}))
			return err == nil
		})
		defer req.Close()
		for range 3 {
			if b, err := req.Request(within(t, soon), []byte("hello")); err != nil || string(b) != "world" {
				t.Errorf("got %q, %v, want \"world\"", b, err)
			}
		}
		testwait.For(t, "it prints the requests", func() bool { return strings.Count(output(), "hello") == 3 })
	})
}

func TestPusherToForeignPull(t *testing.T) {
	eachCat(t, func(t *testing.T, c cat) {
		url := "tcp://" + freeport.Addr(t)
		output, _ := c.run(t, "--pull", c.listen, url, "--ascii")
		var push *sp.PushConn
		testwait.For(t, "it listens", func() (ok bool) {
			var err error
			push, err = sp.DialPushConn(within(t, soon), url, quiet(sp.Config{}))
			return err == nil
		})
		for range 3 {
			if err := push.Send(within(t, soon), []byte("hello")); err != nil {
				t.Fatal(err)
			}
		}
		if err := push.Shutdown(within(t, soon)); err != nil {
			t.Error(err)
		}
		testwait.For(t, "it prints the messages", func() bool { return strings.Count(output(), "hello") == 3 })
	})
}
