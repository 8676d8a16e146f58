package cluster

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const oldIsRefused = "old runs Parley 0.5 or older; upgrade it through commit 7218594, or by stopping the whole cluster"

// asTooOld makes a node gossip the versions of Parley 0.5.
func asTooOld(c *Config) {
	c.hooks.memberlist = func(c *memberlist.Config) { c.DelegateProtocolMax = 0 }
}

func wantUnlisted(t *testing.T, n *Node, name string) {
	t.Helper()
	if m, listed := n.Member(name); listed {
		t.Errorf("%s lists %s as %s", n.Name(), name, m.Status)
	}
}

func wantOneRefusal(t *testing.T, log *recorder) {
	t.Helper()
	testwait.For(t, "the refusal is logged", func() bool { return log.has(oldIsRefused) })
	log.mu.Lock()
	defer log.mu.Unlock()
	if all := strings.Join(log.lines, ""); strings.Count(all, oldIsRefused) != 1 {
		t.Errorf("want the refusal exactly once in the log:\n%s", all)
	}
}

// tooOldAlive returns an alive message for n with the versions of Parley 0.5.
func tooOldAlive(n *Node) *memberlist.Node {
	addr := n.address()
	return &memberlist.Node{Name: n.key, Addr: addr.Addr().AsSlice(), Port: addr.Port(), Meta: recordOf(n), PMin: 1, PMax: 5, PCur: memberlistProtocol}
}

func TestTooOldMemberIsRefusedInBothDirections(t *testing.T) {
	for _, isSecured := range []bool{false, true} {
		t.Run(fmt.Sprint("secured=", isSecured), func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				launch := start
				if isSecured {
					launch = newPKI(t).start
				}
				var log recorder
				n := launch(t, "node", func(c *Config) { c.Logger = log.logger(slog.LevelInfo) })
				old := launch(t, "old", asTooOld)
				if _, err := old.Join(t.Context(), n.Addr()); err == nil || !strings.Contains(err.Error(), oldIsRefused) {
					t.Errorf("the old node's join returned %v, want the refusal", err)
				}
				err := n.JoinWait(testContext(t), old.Addr())
				if want := "cluster: join: seed " + old.Addr() + " responded, but " + oldIsRefused; !errors.Is(err, ErrRefused) || err.Error() != want {
					t.Errorf("the join at an old seed returned %v, want ErrRefused with the text %q", err, want)
				}
				time.Sleep(5 * time.Minute) // the old node has merged this node's state, and keeps contacting it
				wantUnlisted(t, n, "old")
				wantOneRefusal(t, &log)
			})
		})
	}
}

// A lenientMember is the delegate of a plain memberlist node. Like a member at commit 7218594, it admits old nodes.
type lenientMember struct {
	impostor
	from wire.Instance
}

func (m *lenientMember) LocalState(bool) []byte { return (&wire.State{From: m.from}).Append(nil) }

func startLenient(t *testing.T, name string, delegateMax uint8) *memberlist.Memberlist {
	meta, err := (&wirefmt.Metadata{Name: name, Instance: 1, Epoch: 1}).Append(nil)
	must(t, err)
	cfg := lanConfig()
	cfg.Name, cfg.BindAddr, cfg.BindPort, cfg.AdvertisePort = roster.Key(name, 1), "127.0.0.1", 0, 0
	cfg.Label, cfg.DelegateProtocolMax, cfg.LogOutput = testCluster(t), delegateMax, io.Discard
	cfg.Delegate = &lenientMember{impostor{meta}, wire.Instance{Name: name, ID: 1}}
	ml, err := memberlist.Create(cfg)
	must(t, err)
	t.Cleanup(func() { _ = ml.Shutdown() })
	return ml
}

func TestSeedThatListsATooOldMemberIsAccepted(t *testing.T) {
	t.Parallel()
	seed, old := startLenient(t, "seed", 1), startLenient(t, "old", 0)
	addr := seed.LocalNode().Address()
	_, err := seed.Join([]string{old.LocalNode().Address()})
	must(t, err)

	var log recorder
	n := start(t, "node", func(c *Config) { c.Logger = log.logger(slog.LevelInfo) })
	must(t, n.exchanges.exchange(testContext(t), netip.MustParseAddrPort(addr)))
	_, err = seed.Join([]string{n.Addr()})
	must(t, err)
	waitStatus(t, n, "seed", Alive)
	wantUnlisted(t, n, "old")
	wantOneRefusal(t, &log)
}

func TestSignedRecordDoesNotListATooOldMember(t *testing.T) {
	for _, isRecordFirst := range []bool{false, true} {
		t.Run(fmt.Sprint("recordFirst=", isRecordFirst), func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				w := newPKI(t)
				n, old := w.start(t, "node"), w.start(t, "old", asTooOld)
				version := n.roster.Version()
				if isRecordFirst {
					n.liveness.MergeRecord(recordOf(old))
					time.Sleep(10 * time.Second) // the liveness check passes, and an exchange shows the version
					wantUnlisted(t, n, "old")
					version = n.roster.Version()
				}
				if err := deliverAlive(n, tooOldAlive(old)); err == nil {
					t.Error("the alive message was accepted")
				}
				n.liveness.MergeRecord(recordOf(old))
				time.Sleep(10 * time.Second)
				wantUnlisted(t, n, "old")
				if n.roster.Version() != version {
					t.Error("the old node was listed for a while after its refusal")
				}
			})
		})
	}
}

func TestForgedOldVersionDoesNotEvictAMember(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b := w.start(t, "a"), w.start(t, "b")
		_ = deliverAlive(a, tooOldAlive(b))
		join(t, b, a)
		converge(t, a, b)
		_ = deliverAlive(a, tooOldAlive(b))
		if got := status(a, "b"); got != Alive {
			t.Errorf("b has the status %q, want it alive", got)
		}
	})
}

func TestTooOldLeafIsRefusedWithoutReferrals(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		old := s.start("old", forcedLeaf)
		conn, _, err := old.dialer.openControl(t.Context(), nil, s.home1.address(), func() {})
		must(t, err)
		defer conn.Close()
		hello := wire.Hello{HeartbeatInterval: time.Second, Record: recordOf(old), Level: 1}
		_, err = old.dialer.greet(t.Context(), conn, s.home1.address(), wire.FrameHello, hello.Append(nil), wire.FrameWelcome)
		if refused, ok := err.(*homeconn.RefusedError); !ok || refused.Text != oldIsRefused || !refused.IsPermanent() || len(refused.Others) > 0 {
			t.Errorf("got %#v, want a permanent refusal with the reason and no other homes", err)
		}
	})
}
