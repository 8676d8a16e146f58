package released

import (
	"errors"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/test/harness"
)

// A released node takes no connections. The dialer says so, passes it over in a group, and leaves it in peace.
func TestDialOfAReleasedNode(t *testing.T) {
	needHistory(t)
	eachRelease(t, func(t *testing.T, r release) {
		m, current := newMachine(t, "shop"), harness.Build(t)
		m.Start(current, "ca", "init").End(0)
		m.Start(current, "ca", "issue", "old", "today").End(0)
		old := startMember(t, m, r.build(t), "old", "--tag", "role=web")
		today, err := parley.Start(parley.Config{
			Identity: filepath.Join(m.Dir, "today"),
			Bind:     "127.0.0.1:0",
			Seeds:    []string{old.addr},
			Logger:   slog.New(slog.DiscardHandler),
		})
		check(t, err)
		defer today.Close()
		check(t, today.Join(t.Context()))
		check(t, today.Cluster.WaitForNode(t.Context(), "old"))
		old.awaitMembers(`"today"`)

		for _, target := range []string{"old", "@role=web"} {
			_, err := today.Dial(t.Context(), target, "http")
			if !errors.Is(err, netconn.ErrUnsupported) {
				t.Fatalf("a dial of %s gives %v", target, err)
			}
			contains(t, err.Error(), "dial http of "+target, "old", "earlier release (upgrade it)")
		}

		check(t, today.Cluster.SetTags(map[string]string{"role": "web"}))
		ln, err := today.Listen("http")
		check(t, err)
		go hangUpOnAll(ln)
		old.Until("it has been passed over", func() bool {
			conn, err := today.Dial(t.Context(), "@role=web", "http")
			check(t, err)
			conn.Close()
			return today.Net.Stats().PassedOver > 0
		})

		check(t, today.Mail.Send(t.Context(), "old", "", []byte("after the dials")))
		old.Await("after the dials")
		for _, complaint := range []string{"WARN", "ERROR"} {
			if log := old.Err(); strings.Contains(log, complaint) {
				t.Errorf("the released node complains:\n%s", log)
			}
		}
	})
}

func hangUpOnAll(ln net.Listener) {
	for {
		conn, err := ln.Accept()
		if err != nil {
			return
		}
		conn.Close()
	}
}
