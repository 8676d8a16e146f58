package roster

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
)

const leftRetention, failedRetention = time.Hour, 24 * time.Hour

func testRecord(name string, instance, epoch uint64, status Status) *Record {
	addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(instance)}), 7946)
	r := New(addr, nil, codec.Metadata{Name: name, Instance: instance, Epoch: epoch}, nil)
	r.Status = status
	return r
}

// TestCurrent holds what a name stands for, when several instances have it.
func TestCurrent(t *testing.T) {
	alive := func(instance, epoch uint64) *Record { return testRecord("a", instance, epoch, Alive) }
	gone := func(instance, epoch uint64, s Status) *Record { return testRecord("a", instance, epoch, s) }
	for _, c := range []struct {
		name    string
		records []*Record
		want    uint64 // instance
		kept    int
	}{
		{"one", []*Record{alive(1, 1)}, 1, 1},
		{"newer epoch", []*Record{alive(1, 1), alive(2, 2)}, 2, 2},
		{"newer epoch first", []*Record{alive(2, 2), alive(1, 1)}, 2, 2},
		{"same epoch, higher instance", []*Record{alive(2, 1), alive(1, 1)}, 2, 2},
		{"alive beats departed", []*Record{gone(2, 9, Failed), alive(1, 1)}, 1, 1},
		{"superseded one fails", []*Record{alive(1, 1), alive(2, 2), gone(1, 1, Failed)}, 2, 1},
		{"newer one fails", []*Record{alive(1, 1), alive(2, 2), gone(2, 2, Failed)}, 1, 1},
		{"both gone", []*Record{gone(1, 1, Left), gone(2, 2, Failed)}, 2, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			table := NewTable("", 10)
			for _, r := range c.records {
				table.Put(r)
			}
			if got := table.Current("a").Instance; got != c.want {
				t.Errorf("instance %d is current, want %d", got, c.want)
			}
			if len(table.names["a"]) != c.kept || len(table.instances) != c.kept {
				t.Errorf("%d and %d records kept, want %d", len(table.names["a"]), len(table.instances), c.kept)
			}
		})
	}
}

// TestTableSums compares the counters with a recount after random changes.
func TestTableSums(t *testing.T) {
	for seed := range uint64(50) {
		r := rand.New(rand.NewPCG(seed, 1))
		table := NewTable("", 8)
		for range 400 {
			instance := r.Uint64N(24) + 1
			name := fmt.Sprintf("n%d", instance%12)
			record := testRecord(name, instance, r.Uint64N(3), []Status{Alive, Left, Failed}[r.IntN(3)])
			record.Observer = instance%5 == 0
			record.Fetched = Services{Bytes: r.IntN(100)}
			if r.IntN(4) == 0 {
				table.Remove(record.Key)
			} else {
				table.Put(record)
			}
			live, observers, inNames, weight := 0, 0, 0, 0
			for _, r := range table.instances {
				weight += r.Fetched.Weight()
				if r.Alive() {
					live++
				}
				if r.Observer {
					observers++
				}
			}
			for name, records := range table.names {
				if len(records) == 0 {
					t.Fatalf("%s has no records", name)
				}
				for i, r := range records {
					if table.Get(r.Key) != r || r.Observer || r.Name != name {
						t.Fatalf("%s holds a stray record", name)
					}
					goodbye := i == len(records)-1 && r.Status == Left && r.Outranks(records[0])
					if i > 0 && (!records[0].Alive() || !goodbye && (!r.Alive() || !records[0].Outranks(r))) {
						t.Fatalf("%s keeps a record that can never be current", name)
					}
					inNames++
				}
			}
			if weight != table.Weight {
				t.Fatalf("seed %d: sums say %d bytes of services, counted %d", seed, table.Weight, weight)
			}
			if live != table.Live || observers != table.Observers || inNames+observers != len(table.instances) {
				t.Fatalf("seed %d: sums say %d live, %d observers; counted %d, %d", seed, table.Live, table.Observers, live, observers)
			}
		}
	}
}

// TestOwnInstanceStays: a node that leaves while a namesake runs still knows itself.
func TestOwnInstanceStays(t *testing.T) {
	own := testRecord("a", 1, 1, Alive)
	table := NewTable(own.Key, 1)
	table.Put(own)
	table.Put(testRecord("a", 2, 2, Alive))
	leaving := own.With(Left)
	leaving.Since = time.Now().Add(-100 * time.Hour)
	table.Put(leaving)
	table.Put(testRecord("b", 3, 3, Alive))
	table.Expire(time.Now(), leftRetention, failedRetention)
	if table.Get(own.Key) != leaving || table.Current("a").Instance != 2 {
		t.Error("the node has forgotten itself")
	}
	table.Remove(Key("a", 2))
	if table.Current("a") != leaving {
		t.Error("the node does not stand for its own name")
	}
}

func TestExpire(t *testing.T) {
	table := NewTable("", 10)
	now := time.Now()
	for i, c := range []struct {
		status Status
		age    time.Duration
		stays  bool
	}{
		{Alive, 100 * time.Hour, true},
		{Left, leftRetention - time.Minute, true},
		{Left, leftRetention + time.Minute, false},
		{Failed, leftRetention + time.Minute, true},
		{Failed, failedRetention + time.Minute, false},
	} {
		r := testRecord(fmt.Sprintf("n%d-%v", i, c.stays), uint64(i+1), 1, c.status)
		r.Since = now.Add(-c.age)
		table.Put(r)
	}
	table.Expire(now, leftRetention, failedRetention)
	for r := range table.Listed() {
		if r.Name[3:] != "true" {
			t.Errorf("%s %s is still listed", r.Name, r.Status)
		}
	}
	if len(table.names) != 3 {
		t.Errorf("%d names are listed, want 3", len(table.names))
	}
}

func TestEvict(t *testing.T) {
	table := NewTable("", 3)
	now := time.Now()
	for i, c := range []struct {
		name   string
		status Status
		age    time.Duration
	}{
		{"failed-long-ago", Failed, 3 * time.Hour},
		{"left-long-ago", Left, 30 * time.Minute},
		{"left-now", Left, 0},
		{"alive-1", Alive, 0}, // evicts left-long-ago
		{"alive-2", Alive, 0}, // evicts left-now
		{"alive-3", Alive, 0}, // evicts failed-long-ago
	} {
		r := testRecord(c.name, uint64(i+1), 1, c.status)
		r.Since = now.Add(-c.age)
		table.Put(r)
		if gone := []string{3: "left-long-ago", 4: "left-now", 5: "failed-long-ago"}; i >= 3 && table.Current(gone[i]) != nil {
			t.Errorf("after %s, %s is still listed", c.name, gone[i])
		}
		if len(table.names) > 3 {
			t.Errorf("%d names are listed", len(table.names))
		}
	}
}
func TestDigest(t *testing.T) {
	a, b := NewTable("", 10), NewTable("", 10)
	var records []*Record
	for i := range 5 {
		records = append(records, testRecord(fmt.Sprintf("n%d", i), uint64(i+1), 1, Alive))
	}
	for i := range records {
		a.Put(records[i])
		b.Put(records[len(records)-1-i])
	}
	if a.Digest != b.Digest || a.Digest == 0 {
		t.Errorf("the order counts: %x, %x", a.Digest, b.Digest)
	}
	before := a.Digest
	change := func(what string, r *Record) {
		a.Put(r)
		if a.Digest == before {
			t.Errorf("%s does not count", what)
		}
		a.Put(records[0])
		if a.Digest != before {
			t.Errorf("%s leaves a trace", what)
		}
	}
	failed := records[0].With(Failed)
	change("a failure", failed)
	moved := *records[0]
	moved.FirstAddr = netip.MustParseAddrPort("10.0.0.99:1")
	change("an address", &moved)
	updated := *records[0]
	updated.Raw = []byte("x")
	change("metadata", &updated)
	sealed := func(seal string) *Record {
		r := *records[0]
		r.Raw, r.Seal = []byte("x"+seal), []byte(seal)
		return &r
	}
	if sealed("one").Digest() != updated.Digest() || sealed("another").Digest() != updated.Digest() {
		t.Error("a seal counts")
	}
	for _, r := range records {
		a.Remove(r.Key)
	}
	if a.Digest != 0 {
		t.Errorf("an empty table has digest %x", a.Digest)
	}
}
