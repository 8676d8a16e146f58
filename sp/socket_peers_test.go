package sp_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

func TestPeersAreOrdered(t *testing.T) {
	simulate(t, func(t *testing.T) {
		cfg := quiet(sp.Config{})
		r := openRequester(t, cfg)
		url, err := r.Listen(anyPort)
		must(t, err, openReplier(t, cfg).Dial(url), r.WaitConnected(t.Context(), 1))
		var got, want []string
		for i := range 8 {
			want = append(want, fmt.Sprint("tcp://127.0.0.1:", i+1))
			must(t, r.Dial(want[i]))
		}
		for _, p := range r.Peers() {
			got = append(got, p.URL)
		}
		if !slices.Equal(got, append(want, "")) {
			t.Errorf("peers = %q, want the dialed URLs in order, then the accepted connection", got)
		}
	})
}

func TestEmbeddedSocketShutsDownLikeItsRole(t *testing.T) {
	simulate(t, func(t *testing.T) {
		cfg := quiet(sp.Config{})
		pusherTo := func(handle func(context.Context, sp.Inbound)) *sp.Pusher {
			p := openPusher(t, cfg)
			must(t, p.Dial(newPuller(t, handle, cfg).URL()))
			for range 4 {
				must(t, p.Send(t.Context(), make([]byte, 1<<20)))
			}
			return p
		}
		must(t, requesterOf(t, cfg, newReplier(t, echo, cfg)).Socket.Shutdown(within(t, soon)),
			pusherTo(func(context.Context, sp.Inbound) {}).Socket.Shutdown(within(t, soon)))
		stuck := pusherTo(func(ctx context.Context, _ sp.Inbound) { <-ctx.Done() })
		must(t, stuck.Socket.Close())
		if stuck.Stats().SendLost == 0 {
			t.Error("the loss was not counted")
		}
	})
}

type writerFunc func(line string)

func (f writerFunc) Write(b []byte) (int, error) { f(string(b)); return len(b), nil }

func TestLoggerMayCallSocketMethods(t *testing.T) {
	var bridge *sp.Bridge
	done := make(chan struct{}, 1)
	bridge, err := sp.NewBridge("pair", sp.Config{Logger: slog.New(slog.NewTextHandler(writerFunc(func(string) {
		bridge.Front.Stats()
		done <- struct{}{}
	}), nil))})
	must(t, err)
	url, err := bridge.Front.Listen(anyPort)
	must(t, err)
	dialRaw(t, url, protoPair)
	_, _ = dialTCP(t, url).Write(greeting(protoPair))
	testwait.Receive(t, "the second peer is logged", done)
	must(t, bridge.Close())
}

func TestNameWithoutProviderIsLogged(t *testing.T) {
	simulate(t, func(t *testing.T) {
		log, text := logged()
		cfg, dir := quiet(sp.Config{Logger: log}), newDirectory("here")
		dir.set("a", "jobs/rep", newReplier(t, echo, cfg).URL())
		followRequester(t, dir, "jobs", cfg)
		followRequester(t, dir, "jbos", cfg)
		time.Sleep(time.Hour)
		if strings.Count(text(), "jbos/rep") != 1 || strings.Contains(text(), "jobs/rep") {
			t.Errorf("want one log entry for jbos/rep and none for jobs/rep, got: %s", text())
		}
	})
}

func TestFailedListenLeaksNothing(t *testing.T) {
	for _, url := range []string{anyPort, "inproc://" + t.Name()} {
		r := openRequester(t, sp.Config{})
		url, err := r.Listen(url)
		must(t, err)
		heap() // the second collection empties the pools
		before := heap()
		for range 1000 {
			if _, err := r.Listen(url); err == nil {
				t.Fatalf("a second Listen on %s succeeded", url)
			}
		}
		if kept := heap() - before; kept > 150<<10 {
			t.Errorf("%s: failed Listen calls retained %d bytes, want at most 150 KiB", url, kept)
		}
	}
}

func TestLongIPCPath(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("named pipes have no such limit")
	}
	r, url := openRequester(t, sp.Config{}), "ipc://"+t.TempDir()+"/"+strings.Repeat("d", 120)
	_, err := r.Listen(url)
	for _, err := range []error{err, r.Dial(url)} {
		if !errors.As(err, new(*sp.URLError)) || !strings.Contains(err.Error(), "shorter") {
			t.Error(err)
		}
	}
}

func TestAddressFormsOfNNG(t *testing.T) {
	rep, err := sp.ListenReplier("tcp4://127.0.0.1:0/", echo, sp.Config{})
	must(t, err)
	defer rep.Close()
	rest := strings.TrimPrefix(rep.URL(), "tcp")
	newRequester(t, "tcp4"+rest+"/", sp.Config{})
	if _, err := sp.DialRequestConn(t.Context(), "tcp6"+rest, sp.Config{}); err == nil {
		t.Error("tcp6 reached an IPv4 address")
	}
}
