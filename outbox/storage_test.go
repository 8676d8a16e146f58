package outbox

import (
	"errors"
	"testing"

	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

func openReplicated(log *FakeLog) (*Outbox, error) {
	var cfg Config
	cfg.wired().MayDisableStore = true
	log.Elect(&cfg)
	n := newNetwork().node("node1")
	return open("", n, n, cfg)
}

// fillLog calls add until it returns false, and returns the resulting log.
func fillLog(t testing.TB, add func(*change) (more bool)) *FakeLog {
	log := NewFakeLog(memkv.New())
	o, err := openReplicated(log)
	if err != nil {
		t.Fatal(err)
	}
	defer o.Close()
	for more := true; more; {
		err := o.do(t.Context(), func(c *change) error {
			for i := 0; i < commitOps && more; i++ {
				more = add(c)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return log
}

func TestOpenFailsWithoutLeadership(t *testing.T) {
	log := NewFakeLog(memkv.New())
	log.FailNext(UncertainLost)
	if _, err := openReplicated(log); !errors.Is(err, ErrClosed) {
		t.Errorf("Open = %v, want ErrClosed", err)
	}
}

func TestOpenDoesNotReplicateRepairs(t *testing.T) {
	log := fillLog(t, func(c *change) bool {
		c.tx.Bucket(bucketReceivers).Put([]byte("@workers"), []byte("damaged"))
		return false
	})
	before := len(log.Appends())
	o, err := openReplicated(log)
	if err == nil {
		o.Close()
	}
	if commits := len(log.Appends()) - before; !isDamage(err) || commits > 0 {
		t.Errorf("got %v after %d commits, want a damage error and no commits", err, commits)
	}
}

// BenchmarkOpenReplicated measures the part of a failover that depends on the size of the outbox.
func BenchmarkOpenReplicated(b *testing.B) {
	const group, jobs = "@workers", 200_000
	newJob := func(c *change) record {
		store.Must(c.admitReceiver(group))
		r := c.o.newRecord(group, &Options{})
		r.topic, r.origin, r.body = "job", "web1", make([]byte, 1000)
		return r
	}
	for name, add := range map[string]func(*change) bool{
		"waiting": func(c *change) bool {
			r := newJob(c)
			c.enqueue(group, 0, r.encode(ID{}))
			return c.pending < jobs
		},
		"delayed": func(c *change) bool {
			r := newJob(c)
			r.begin = beginOf(r.put.Add(maxDelay))
			c.delay(ID{group, r.jobID}, r.begin, r.encode(ID{}))
			return c.delayed < jobs
		},
		"results": func(c *change) bool {
			c.storeResult(ID{group, c.o.newJobID()}, jobResult{topic: "job", hasResult: true, body: []byte("ok")})
			return c.resultsSize < c.o.cfg.MaxResultBytes-1024
		},
	} {
		b.Run(name, func(b *testing.B) {
			log := fillLog(b, add)
			for b.Loop() {
				o, err := openReplicated(log)
				if err != nil {
					b.Fatal(err)
				}
				o.Close()
			}
		})
	}
}
