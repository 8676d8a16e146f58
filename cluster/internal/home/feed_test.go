package home

import (
	"io"
	"reflect"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
)

func forgotten(r *roster.Record) *roster.Record {
	r = new(*r)
	r.Forgotten = true
	return r
}

func presumed(r *roster.Record) *roster.Record {
	r = r.With(roster.Failed)
	r.Presumed = true
	return r
}

func failed(r *roster.Record) *roster.Record { return r.With(roster.Failed) }
func left(r *roster.Record) *roster.Record   { return updated(r, leaving) }

// resume connects a leaf that already has this node's record and the known ones.
func (f *fixture) resume(known ...*roster.Record) *peer {
	self := record("self", 2, asLeaf)
	p := f.connect(self)
	follow := wire.Follow{Sums: homeconn.BucketSums(append(known, f.Roster.Self()), self.Key)}
	for _, r := range known {
		if r.Status == roster.Failed {
			follow.Failed = append(follow.Failed, r.Instance)
		}
	}
	p.send(wire.FrameFollow, follow.Append(nil))
	return p
}

func TestSnapshotAndLaterChangesAreAtomic(t *testing.T) {
	run(t, func(f *fixture) {
		c, before, after := f.client(record("self", 2, asLeaf)), record("before", 3, asLeaf), record("after", 4, asLeaf)
		f.server.admitClient(c, nil)
		f.store(before)
		f.ObserveFirstUnlock(func() { f.server.startFeed(c, new(wire.Follow)) }, func() {
			_, inSnapshot := c.pending[before.Key]
			_, isSubscribed := f.server.audience.clients[wire.EveryLeaf][c]
			f.want("has the snapshot and is subscribed", inSnapshot && isSubscribed && c.listed != nil, true)
		})
		f.store(after)
		_, isPending := c.pending[after.Key]
		f.want("has the next change", isPending, true)
	})
}

func TestEachKindOfClientGetsItsOwnView(t *testing.T) {
	revoked := failed(record("revoked", 11, asLeaf))
	revoked.CertificateErr = identity.ErrRevoked
	hidden := failed(record("hidden", 12, asLeaf))
	hidden.CertificateErr, hidden.Forgotten = identity.ErrRevoked, true
	run(t, func(f *fixture) {
		f.join(record("own", 3, asLeaf))
		f.join(record("self", 2, asLeaf))
		f.store(
			record("member", 4), withHomes(record("foreign", 5, asLeaf), "other"), record("tool", 6, asLeaf, asObserver),
			failed(record("failed", 7)), left(record("left", 8)), presumed(record("presumed", 9, asLeaf)),
			forgotten(failed(record("forgotten", 10))), revoked, hidden,
		)
		f.follow(record("m", 20)).wantEntries("own alive record list", "self alive record list")
		f.follow(record("o", 21, asObserver)).wantEntries(
			"own alive record list", "self alive record list", "foreign at other",
			"failed down record", "left down record", "forgotten forgotten", "revoked down",
		)
		f.follow(record("self", 2, asLeaf)).wantEntries(
			"home alive record", "member alive record", "own alive record at home", "foreign alive record at other",
			"failed down record", "left down record", "revoked down record",
		)
	})
}

func TestListEndsOnceAndIsSentOnce(t *testing.T) {
	run(t, func(f *fixture) {
		p := f.follow(record("self", 2, asLeaf))
		f.want("frames", p.kinds(), []byte{wire.FrameWelcome, wire.FrameEntry, wire.FrameListed})
		p.send(wire.FrameFollow, nil)
		sleep(2 * heartbeat)
		f.want("later frames", p.kinds(), "[]")
	})
}

func TestListedMarksTheBucketsThatAgree(t *testing.T) {
	run(t, func(f *fixture) {
		f.store(record("m", 5), record("a", 6, asLeaf))
		f.want("listed", f.resume().take(wire.FrameListed), [][]byte{wire.Listed(^uint64(1<<5 | 1<<38))})
	})
}

func TestReturningLeafGetsOnlyWhatItLacks(t *testing.T) {
	type records = []*roster.Record
	m, a := record("m", 5), withHomes(record("a", 6, asLeaf), "x")
	sibling := record("sibling", 6+wire.Buckets/2, asLeaf) // shares a's bucket
	for name, test := range map[string]struct {
		known, current records
		want           []string
	}{
		"nothing changed":       {records{m, a, failed(sibling)}, records{m, a, failed(sibling)}, nil},
		"new record":            {records{m, a}, records{updated(m), a}, []string{"m alive record"}},
		"new node in a bucket":  {records{a}, records{a, sibling}, []string{"a alive record at x", "sibling alive record"}},
		"member failed":         {records{m}, records{failed(m)}, []string{"m down"}},
		"leaf failed":           {records{a}, records{failed(a)}, []string{"a down at x"}},
		"leaf returned":         {records{failed(a)}, records{a}, []string{"a alive at x"}},
		"leaf changed homes":    {records{m, a}, records{m, withHomes(a, "y")}, []string{"a alive at y"}},
		"missed goodbye":        {records{m}, records{left(m)}, []string{"m down record"}},
		"known goodbye":         {records{left(m)}, records{left(m)}, nil},
		"left as a leaf":        {records{m}, records{updated(m, asLeaf, leaving)}, []string{"m down record"}},
		"left as a member":      {records{updated(m, asLeaf)}, records{left(m)}, []string{"m down record"}},
		"forgotten by the home": {records{failed(m)}, records{forgotten(failed(m))}, []string{"m forgotten"}},
		"forgotten by both":     {nil, records{forgotten(failed(m))}, nil},
		"forgotten goodbye":     {records{left(m)}, records{forgotten(left(m))}, []string{"m forgotten"}},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.store(test.current...)
				f.resume(test.known...).wantEntries(test.want...)
			})
		})
	}
}

func TestMassFailureIsWithheldFromAReturningLeaf(t *testing.T) {
	resumeAfterFailures := func(f *fixture, leaves []*roster.Record) *peer {
		m := record("m", 5)
		f.store(failed(m))
		for _, r := range leaves {
			f.store(failed(r))
		}
		return f.resume(append(leaves, m)...)
	}
	run(t, func(f *fixture) {
		f.want("entries", len(resumeAfterFailures(f, manyLeaves(16)).take(wire.FrameEntry)), 17)
	})
	run(t, func(f *fixture) {
		leaves := manyLeaves(17)
		p := resumeAfterFailures(f, leaves)
		p.wantEntries("m down")
		f.store(updated(leaves[0]))
		p.wantEntries("leaf0 alive record")
		f.store(leaves[2:]...)
		sleep(8*heartbeat - 1)
		p.wantEntries()
		sleep(1)
		p.wantEntries("leaf1 down")
	})
}

func TestLeafGetsEachChangeWithTheRecordOnlyIfItLacksIt(t *testing.T) {
	run(t, func(f *fixture) {
		self, m := record("self", 2, asLeaf), record("m", 5)
		early := f.connect(record("early", 3, asLeaf))
		p := f.follow(self)
		p.frames.take()
		for _, step := range []struct {
			stored []*roster.Record
			want   []string
		}{
			{[]*roster.Record{m}, []string{"m alive record"}},
			{[]*roster.Record{m, self, record("tool", 6, asObserver)}, nil},
			{[]*roster.Record{failed(m), m}, nil},
			{[]*roster.Record{failed(m)}, []string{"m down"}},
			{[]*roster.Record{forgotten(failed(m))}, []string{"m forgotten"}},
			{[]*roster.Record{m}, []string{"m alive record"}},
			{[]*roster.Record{presumed(m)}, nil},
			{[]*roster.Record{failed(m)}, []string{"m down record"}},
			{[]*roster.Record{updated(m)}, []string{"m alive record"}},
			{[]*roster.Record{failed(updated(m)), record("m", 7)}, []string{"m", "m alive record"}},
			{[]*roster.Record{failed(record("n", 8)), record("n", 9)}, []string{"n alive record"}},
		} {
			f.store(step.stored...)
			p.wantEntries(step.want...)
		}
		early.wantEntries()
	})
}

func TestWatcherFollowsTheLeavesOfThisHome(t *testing.T) {
	run(t, func(f *fixture) {
		a := record("a", 2, asLeaf)
		early, m := f.connect(record("early", 5)), f.follow(record("m", 3))
		p := f.join(a)
		m.wantEntries("a alive record list")
		p.send(wire.FrameRecord, updated(a).Raw)
		m.wantEntries("a alive record list")
		f.store(record("n", 4), record("foreign", 6, asLeaf))
		m.wantEntries()
		p.hangUp()
		m.wantEntries("a")

		p = f.connect(a)
		f.follow(record("n", 4)).wantEntries("a") // not vouched for yet
		p.listHomes(2, "home")
		m.wantEntries("a alive record list")
		f.store(withHomes(f.Roster.Record(a.Key), "other"))
		m.wantEntries()
		f.follow(record("n", 4)).wantEntries("a") // no longer lists this home
		early.wantEntries()
	})
}

func TestWatcherGetsTheSignedGoodbye(t *testing.T) {
	run(t, func(f *fixture) {
		a := record("a", 2, asLeaf)
		p, m := f.join(a), f.follow(record("m", 3))
		m.frames.take()
		f.store(left(a))
		m.wantEntries("a record")
		p.hangUp()
		m.wantEntries("a record")
	})
}

func TestObserverLearnsOfFailuresAndForeignLeaves(t *testing.T) {
	run(t, func(f *fixture) {
		o, m := f.follow(record("o", 2, asObserver)), record("m", 3)
		f.store(m, withHomes(record("a", 4, asLeaf), "other"))
		o.wantEntries("a at other")
		down := failed(m)
		sleep(time.Second)
		f.store(down)
		f.want("entries", o.take(wire.FrameEntry), [][]byte{wire.Entry{Key: m.Key, Record: m.Raw, Down: wire.DownListed, Age: time.Second}.Append(nil)})
		down = failed(updated(m))
		down.CertificateErr = io.EOF
		f.store(down)
		o.wantEntries("m down")
	})
}

func TestLongListIsWrittenInBatches(t *testing.T) {
	run(t, func(f *fixture) {
		f.store(manyLeaves(200)...)
		c := f.client(record("self", 2, asLeaf))
		f.want("caught up before following", c.IsCaughtUpLocked(), false)
		f.server.startFeed(c, new(wire.Follow))
		f.want("bytes added to a full batch", len(f.server.appendEntries(make([]byte, 8<<10), c)), 8<<10)
		size := len(f.server.appendEntries(nil, c))
		f.want("the batch has about 8 KiB", size >= 8<<10 && size < 9<<10, true)
		f.want("caught up after one batch", c.IsCaughtUpLocked(), false)
		for range 10 {
			f.server.appendEntries(nil, c)
		}
		f.want("caught up", c.IsCaughtUpLocked(), true)
	})
}

func TestWatcherGetsExactlyWhatTheLeafSigned(t *testing.T) {
	run(t, func(f *fixture) {
		a, list := record("a", 2, asLeaf), wire.HomeList{Number: 5, Moves: 1, Homes: []string{"home"}, Seal: []byte("seal")}.Append(nil)
		f.connect(a).send(wire.FrameHomeList, list)
		want := wire.Entry{Key: a.Key, Alive: true, Record: a.Raw, HomeList: list}.Append(nil)
		f.want("entries", f.follow(record("m", 3)).take(wire.FrameEntry), [][]byte{want})
	})
}

func TestPendingMapIsReplacedOnlyAfterAWrite(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.client(record("self", 2, asLeaf))
		f.server.startFeed(c, new(wire.Follow))
		for _, isReplaced := range []bool{true, false} { // the second call has nothing to write
			before := reflect.ValueOf(c.pending).UnsafePointer()
			f.server.appendEntries(nil, c)
			f.want("replaced", reflect.ValueOf(c.pending).UnsafePointer() != before, isReplaced)
		}
	})
}
