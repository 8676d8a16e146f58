package outbox

import (
	"encoding/binary"
	"fmt"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// instant is a reading of an Outbox's clock, in milliseconds.
type instant uint64

func (t instant) sub(u instant) time.Duration {
	return time.Duration(int64(t)-int64(u)) * time.Millisecond
}

func (t instant) add(d time.Duration) instant { return t + instant(d.Milliseconds()) }

// A clock measures TTLs and retention periods. It is monotonic while the process runs, so changing the system clock
// expires nothing. Every commit saves it. After a restart, it advances by the downtime.
type clock struct {
	base    instant
	started time.Time // includes a monotonic clock reading
}

const clockSize = 16

// downtimeFunc returns the time since the clock was saved. For a file it is time.Since. A replicated outbox ignores
// savedAt, because it may come from another machine's clock.
type downtimeFunc func(savedAt time.Time) time.Duration

// startClock restores a clock from the output of save, or starts a new one if saved is nil.
func startClock(saved []byte, downtime downtimeFunc) (clock, error) {
	c := clock{base: 1, started: time.Now()}
	if saved == nil {
		return c, nil
	}
	b, err := verifyChecksum("clock", "clock", saved, clockSize)
	if err != nil {
		return c, err
	}
	savedAt := time.UnixMilli(int64(binary.BigEndian.Uint64(b[8:])))
	c.base = instant(binary.BigEndian.Uint64(b)).add(max(downtime(savedAt), 0))
	return c, nil
}

func (c *clock) now() instant { return c.base.add(time.Since(c.started)) }

func (c *clock) save(wall time.Time) []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, store.HeaderSize, store.HeaderSize+clockSize), uint64(c.now()))
	return store.AddChecksum("clock", binary.BigEndian.AppendUint64(b, uint64(wall.UnixMilli())))
}

const clockCheckInterval = 10 * time.Second

func (t *totals) hasTimedEntries() bool {
	return t.expiry > 0 || t.delayed > 0 || t.results > 0 || t.keys > 0
}

// sweep dead-letters expired messages and deletes old job results and idempotency keys, until the Outbox is closed.
func (o *Outbox) sweep() {
	// Every commit saves the clock. A change of the system clock forces a commit, because the next start would
	// otherwise mistake the difference for downtime.
	var lastCleanup time.Time
	saved := time.Now()
	offset := time.Now().UnixMilli() - int64(o.clock.now())
	for {
		if time.Since(lastCleanup) >= clockCheckInterval {
			o.commitReads(1)
			o.forgetOldResults()
			o.forgetExpiredKeys()
			lastCleanup = time.Now()
		}
		o.mu.Lock()
		expiry, hasTimed := o.expiry, o.hasTimedEntries()
		o.mu.Unlock()
		var timer <-chan time.Time
		if expiry > 0 {
			timer = time.After(min(expiry.sub(o.clock.now()), clockCheckInterval))
		} else if hasTimed {
			timer = time.After(clockCheckInterval)
		}
		select {
		case <-o.ctx.Done():
			return
		case <-o.swept:
		case <-timer:
		}
		// A restarted server cannot measure the time since the last commit, so commit periodically to limit how far the
		// clock can fall behind.
		if o.isReplicated() && hasTimed && time.Since(saved) >= clockCheckInterval {
			saved = time.Now()
			_ = o.do(o.ctx, func(*change) error { return nil }) // an error cancels o.ctx
		}
		now := time.Now().UnixMilli() - int64(o.clock.now())
		if moved := now - offset; moved > 1000 || moved < -1000 {
			o.log.Warn("the system clock was changed", slog.Duration("by", time.Duration(moved)*time.Millisecond))
			if o.do(o.ctx, func(*change) error { return nil }) == nil {
				offset = now
			}
		}
		if expiry > 0 && expiry <= o.clock.now() {
			if err := o.do(o.ctx, (*change).expire); err != nil && o.ctx.Err() == nil {
				await.Sleep(o.ctx, time.Second) // for example, the disk is full
			}
		}
	}
}

func (c *change) expire() error {
	expiry := c.tx.Bucket(bucketExpiry)
	for range commitOps {
		k, _ := expiry.First()
		at, id, ok := parseTimeKey(k)
		if k == nil || at > c.o.clock.now() || c.isLarge() {
			break
		}
		expiry.Delete(k)
		if s := queued(c.tx, id); ok && s.value != nil {
			c.expireOne(at, s)
		}
	}
	return nil
}

// expireOne handles the expiry of one message. If the receiver may have seen the message, the expiry is postponed until
// its next reply shows whether it was handled. If the receiver stays unreachable, the message is dead-lettered as
// Unknown. A receiver that returns later is told to skip the message, unless it has already handled it.
func (c *change) expireOne(at instant, s stored) {
	r, err := s.decode()
	switch st := c.state(s.Node); {
	case protocol.IsGroup(s.Node):
		c.expireUnassigned(s.ID)
	case err != nil:
		c.damagedRecord(s, err)
	case r.expires == 0 || r.expires > at: // the index entry belongs to an earlier message with the same number
	case s.Seq > st.offered:
		c.makeDeadLetter(s, Expired, fmt.Sprintf("its time to live of %v expired before %s was reachable", r.ttl, s.Node))
	case r.expires == at, c.o.mayAnswer(s.Node):
		c.expireAt(c.o.clock.now().add(c.o.cfg.grace), s.ID)
	default:
		text := fmt.Sprintf("its time to live of %v expired without a response from %s: it may have been handled", r.ttl, s.Node)
		if s.Seq == st.failed {
			text += "; its handler had failed before: " + st.text
		}
		c.makeDeadLetter(s, Unknown, text)
	}
}

func (c *change) expireAt(at instant, id ID) {
	c.tx.Bucket(bucketExpiry).Put(timeKey(at, id), nil)
}

func (o *Outbox) mayAnswer(node string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	q := o.queues[node]
	return q != nil && (q.running || time.Since(q.ended) < o.cfg.grace) || time.Since(o.clock.started) < o.cfg.grace
}
