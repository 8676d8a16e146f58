package sp_test

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/pub"
	"go.nanomsg.org/mangos/v3/protocol/rep"
	"go.nanomsg.org/mangos/v3/protocol/req"
	"go.nanomsg.org/mangos/v3/protocol/sub"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// After a thousand provider changes, a socket has no more goroutines, files or dialers than its providers need.
func TestNamesChurn(t *testing.T) {
	const changes, most = 1000, 4
	w := newFakeCluster(t)
	var urls []string
	for i := range most {
		p := stock(t, pub.NewSocket)
		c := w.node(fmt.Sprintf("node%d", i))
		c.listen(p, "prices")
		at, err := c.Lookup(c.name, "prices/pub")
		if err != nil {
			t.Fatal(err)
		}
		urls = append(urls, at.URL)
		if i > 0 {
			w.set(c.name, "prices/pub", "", 0)
		}
	}
	s := stock(t, sub.NewSocket)
	leads := watchPipes(s)
	w.node("here").follow(s, "prices")
	testwait.For(t, "it is connected", leads.connectedTo("node0"))
	goroutines, files := runtime.NumGoroutine(), openFiles(t)
	for i := range changes {
		node := 1 + i%(most-1)
		name := fmt.Sprintf("node%d", node)
		switch i / (most - 1) % 4 {
		case 0: // the provider joins
			w.set(name, "prices/pub", urls[node], 1)
		case 1: // it restarts
			w.set(name, "prices/pub", urls[node], uint64(i))
		case 2: // it moves to an address with no listener
			w.set(name, "prices/pub", "tcp://127.0.0.1:1", 1)
		case 3: // it withdraws
			w.set(name, "prices/pub", "", 0)
		}
		if i%7 == 0 { // lets the socket catch up occasionally
			time.Sleep(time.Millisecond)
		}
	}
	for i := 1; i < most; i++ {
		w.set(fmt.Sprintf("node%d", i), "prices/pub", "", 0)
	}
	testwait.For(t, "one is left", leads.connectedTo("node0"))
	leads.mu.Lock()
	dialers, pipes := len(leads.dialers), leads.most
	leads.mu.Unlock()
	if dialers > 2*most {
		t.Errorf("%d dialers for %d providers", dialers, most)
	}
	if pipes > 2*most {
		t.Errorf("%d pipes at once to %d providers", pipes, most)
	}
	// A dialer that has no pipe waits in a goroutine.
	testwait.For(t, "goroutines and files are as at first", func() bool {
		return runtime.NumGoroutine() <= goroutines+2*most && openFiles(t) <= files
	})
}

func TestNamesClosedSocketsLeakNothing(t *testing.T) {
	w := newFakeCluster(t)
	here := w.node("here")
	for i := range 3 {
		c := w.node(fmt.Sprintf("node%d", i))
		r := stock(t, rep.NewSocket)
		c.listen(r, "resize")
		go answer(r, c.name)
	}
	goroutines, files := runtime.NumGoroutine(), openFiles(t)
	for i := range 300 {
		q, err := req.NewSocket()
		if err != nil {
			t.Fatal(err)
		}
		_ = q.SetOption(mangos.OptionSendDeadline, soon)
		_ = q.SetOption(mangos.OptionRecvDeadline, soon)
		here.follow(q, "resize")
		if i%2 == 0 {
			ask(t, q)
		}
		_ = q.Close()
	}
	testwait.For(t, "goroutines and files are as before", func() bool {
		return runtime.NumGoroutine() <= goroutines && openFiles(t) <= files
	})
}
