package outbox

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
)

// untilClockIsSet advances simulated time, which starts in 2000, to a date at which the outbox considers the clock to
// be set.
const untilClockIsSet = 30 * 365 * 24 * time.Hour

// putUnique is like put, but requests a unique ID, as a Put on behalf of a client does.
func putUnique(t testing.TB, o *Outbox, node, body string, opts ...Options) ID {
	t.Helper()
	opts = append(opts, Options{})
	id, err := friend.Of(o).Put(t.Context(), node, "t", []byte(body), opts[0], wiring.PutOptions{UniqueID: true})
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// The IDs must differ even though both nodes store their messages in the same microsecond.
func TestUniqueIDsMatchNothingOnAnotherNode(t *testing.T) {
	for _, skip := range []time.Duration{0, untilClockIsSet} {
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(skip)
			w, issued := newNetwork(), make(map[ID]string)
			w.node("depot").inbox(t, "", journal)
			dirs := make(map[string]string)
			for _, run := range []string{"new", "restarted", "rebuilt"} {
				for _, name := range []string{"web1", "web2"} {
					if run != "restarted" {
						dirs[name] = t.TempDir()
					}
					o := w.node(name).open(t, dirs[name], Config{noSync: true})
					put(t, o, "depot", "from a command")
					id := putUnique(t, o, "depot", "from a client")
					if issued[id] != "" || id.Seq >= firstJobID {
						t.Errorf("the %s %s issued %v after %v", run, name, id, issued)
					}
					flush(t, o)
					for other, issuer := range issued {
						j, err := o.Job(other)
						if (issuer != name || run == "rebuilt") && !errors.Is(err, ErrNotFound) {
							t.Errorf("the %s %s reports %v of %s as %s", run, name, other, issuer, j.State)
						}
					}
					issued[id] = name
					o.Close()
				}
				time.Sleep(time.Minute)
			}
		})
	}
}

func TestShortIDsOutliveTheFirstUniqueID(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), Config{noSync: true})
	ids := []ID{put(t, o, "depot", "1"), putUnique(t, o, "depot", "2"), putUnique(t, o, "depot", "3")}
	if ids[0].Seq != 1 || ids[1].Seq < firstUniqueSeq || ids[2].Seq != ids[1].Seq+1 {
		t.Errorf("IDs = %v, want 1 and then two consecutive unique IDs", ids)
	}
	b := w.node("depot").inbox(t, "", journal)
	flush(t, o)
	wantEffects(t, b, "1", "2", "3")
	for _, id := range ids {
		if j, err := o.Job(id); j.State != JobDone {
			t.Errorf("%v is %q, want done; error %v", id, j.State, err)
		}
	}
	if s := b.Stats(); s.Skipped != 0 || o.Stats().Diverged != 0 {
		t.Errorf("inbox stats = %+v, outbox stats = %+v, want Skipped 0 and Diverged 0", s, o.Stats())
	}
}

func TestRetryWithUniqueID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork()
		o := w.node("node1").open(t, t.TempDir(), Config{noSync: true})
		w.node("depot").inbox(t, "", func(context.Context, *Tx, Message) error { return ErrNever })
		short := put(t, o, "depot", "x")
		flush(t, o)
		id, err := friend.Of(o).RetryWithUniqueID(t.Context(), short)
		if j, _ := o.Job(short); id.Seq < firstUniqueSeq || j.ID != id {
			t.Errorf("retry = %v, %v, and %v resolves to %v, want the same unique ID", id, err, short, j.ID)
		}
	})
}

func TestJobIDsOfBusyNodesDiffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(untilClockIsSet)
		seen := make(map[uint64]bool)
		for _, o := range []*Outbox{{name: "web1"}, {name: "web2"}} {
			for range 20_000 {
				id := o.newJobID()
				if seen[id] || id < firstJobID || id >= 1<<63 {
					t.Fatalf("%s issued %d, which is a duplicate or out of range", o.name, id)
				}
				seen[id] = true
			}
		}
	})
}

func TestNumberAfterJump(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	const want = 762861300893253417 // detects any change to nodeOffset
	if got := numberAfterJump("node1", 17, now); got != want {
		t.Errorf("with a correct clock: got %d, want %d", got, uint64(want))
	}
	for _, clock := range []time.Time{{}, time.Unix(60, 0), now.Add(-time.Hour), now, now.AddDate(40_000, 0, 0)} {
		if got := numberAfterJump("node1", want, clock); got < want+delivery.MinJump || got > want+1<<37 {
			t.Errorf("at %v: got %d, want between MinJump and 2^37 above the previous number", clock, got)
		}
		if got := numberAfterJump("node1", 17, clock); got < firstUniqueSeq || got > want {
			t.Errorf("at %v: the first jump is to %d, want between firstUniqueSeq and the value for a correct clock", clock, got)
		}
	}
}
