package trust

import (
	"bytes"
	"encoding/hex"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestLinkFormatIsStable(t *testing.T) {
	p := position{stamp: 1, digest: charter.Digest{2}, essentials: charter.ID{3}, lacksKey: true}
	want := "02" + "0000000000000001" + "02" + strings.Repeat("00", 31) + "0300000000000000" + "01"
	if got := hex.EncodeToString(p.message(msgRequest)); got != want {
		t.Errorf("got the request %s, want %s", got, want)
	}
	if kind, got, err := parseLinkMessage(append(p.message(msgPosition), "a later field"...)); kind != msgPosition || got != p || err != nil {
		t.Errorf("got %d, %+v, %v; want the position unchanged", kind, got, err)
	}
}

func FuzzLinkMessage(f *testing.F) {
	_, all := issuers(f, "home")
	fuzzing.Add(f, position{stamp: 1}.message(msgRequest))
	fuzzing.Add(f, position{stamp: 1}.message(msgPosition))
	fuzzing.Add(f, []byte("\x03{}"))
	f.Fuzz(func(t *testing.T, message []byte) {
		toHome := all[0].AddHome(Contact{}, func([]byte) {})
		defer toHome.Close()
		toLeaf := all[0].AddLeaf(Leaf{Send: func([]byte) {}, Check: func() error { return nil }})
		defer toLeaf.Close()
		if (toHome.Receive(message) == nil) != (toLeaf.Receive(message) == nil) {
			t.Error("only one end accepts the message")
		}
	})
}

// pipe connects a leaf to a home. It counts the updates, or drops them while mute is set.
type pipe struct {
	updates atomic.Int64
	mute    atomic.Bool
}

func connect(t *testing.T, leaf, home *stub) *pipe {
	p, up := new(pipe), make(chan []byte, 64)
	toHome := leaf.AddHome(Contact{Name: home.id.Name()}, func(message []byte) { up <- message })
	toLeaf := home.AddLeaf(Leaf{
		Key:   leaf.id.Name(),
		Check: func() error { return friend.Of(home.id).Remember(leaf.id.Certificate().Raw) },
		Send: func(message []byte) {
			if message[0] == msgUpdate && p.mute.Load() {
				return
			}
			if message[0] == msgUpdate {
				p.updates.Add(1)
			}
			check(toHome.Receive(message))
		},
	})
	go home.runLeafLinks()
	go func() {
		for {
			select {
			case message := <-up:
				await.Sleep(t.Context(), 10*time.Millisecond) // both homes announce before either responds
				_ = toLeaf.Receive(message)                   // on error, a real home would close the connection
			case <-t.Context().Done():
				return
			}
		}
	}()
	return p
}

func TestLeafAsksOneHomeAndThenTheOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, all := issuers(t, "leaf", "first", "second")
		leaf, homes := all[0], all[1:]
		pipes := []*pipe{connect(t, leaf, homes[0]), connect(t, leaf, homes[1])}
		go leaf.runHomeLinks()
		revoke := func(name string, wait time.Duration) {
			t.Helper()
			check(ca.Revoke(name))
			publish(ca, homes...)
			time.Sleep(wait + time.Second)
			for _, home := range homes {
				if confirmed, _ := home.leaves.split(ca.State().Digest()); len(confirmed) != 1 {
					t.Errorf("the leaf has not confirmed the revocation of %s to %s", name, home.id.Name())
				}
			}
		}

		revoke("a", 0)
		if updates := pipes[0].updates.Load() + pipes[1].updates.Load(); updates != 1 {
			t.Errorf("the leaf received %d updates, want 1", updates)
		}
		pipes[0].mute.Store(true)
		revoke("b", leaf.cfg.Timeout)
		revoke("c", leaf.cfg.Timeout)
	})
}

func TestLeafOfALargeFleetWaitsLongerForABusyHome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, all := issuers(t, "leaf", "first", "second")
		leaf, busy, other := all[0], all[1], all[2]
		leaf.redialWindow = time.Minute
		connect(t, leaf, busy).mute.Store(true)
		toOther := connect(t, leaf, other)
		go leaf.runHomeLinks()
		check(ca.Revoke("a"))
		publish(ca, busy)
		time.Sleep(time.Second)
		publish(ca, other)

		time.Sleep(leaf.cfg.Timeout + maxQueueTime - 2*time.Second)
		if toOther.updates.Load() != 0 {
			t.Error("the leaf has asked both homes")
		}
		time.Sleep(2 * time.Second)
		if toOther.updates.Load() != 1 {
			t.Error("the busy home kept the leaf from asking the other")
		}
	})
}

func TestRevokedLeafGetsNoUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, all := issuers(t, "thief", "home")
		thief, home := all[0], all[1]
		p := connect(t, thief, home)
		go thief.runHomeLinks()
		check(ca.Revoke("thief"))
		publish(ca, home)
		time.Sleep(time.Second)
		if p.updates.Load() > 0 || bytes.Equal(thief.store.State().GossipKey(), ca.State().GossipKey()) {
			t.Error("the thief has received the new gossip key")
		}
	})
}
