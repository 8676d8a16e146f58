package outbox

import (
	"errors"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// openJournal loads a replicated outbox. To be fast, it only counts the records, and relies on the journal to have
// verified its own files. It does not repair records, because a repair would overwrite the other servers' intact
// copies.
func (o *Outbox) openJournal(journal wiring.Journal) error {
	if !o.isShared() {
		return errors.New("only a shared outbox can be replicated")
	}
	var idle time.Duration
	o.replicated, idle = kv.OpenReplicated(journal)
	var c *change
	_, err := o.update(func(tx kv.Tx) error {
		c = o.newChange(tx)
		return c.loadReplicated(idle)
	})
	if err == nil {
		c.apply()
	}
	return err
}

func (c *change) loadReplicated(idle time.Duration) (err error) {
	for _, name := range allBuckets() {
		c.tx.EnsureBucket(name)
	}
	c.o.clock, err = startClock(c.tx.Bucket(store.MetaBucket).Get(keyClock), func(time.Time) time.Duration { return idle })
	if err != nil {
		return err
	}
	// Unlike in a file, sequence numbers need not jump, because users and workers see only the job IDs of shared
	// jobs.
	for group, value := range c.tx.Bucket(bucketReceivers).Pairs(nil) {
		st, err := decodeState(string(group), value)
		if err != nil {
			return err
		}
		c.states[string(group)] = &st
		c.pending, c.used = c.pending+st.count, c.used+int64(st.bytes)
	}
	c.loadLastJobID()
	c.countAllKeys()
	c.countAllDelayed()
	c.countAllResults()
	c.loadTombstones() // contents imported from a file may have tombstones
	if c.foundDamage {
		return &DamagedError{"the record of messages removed while the disk was full", "it is unreadable"}
	}
	// Contents imported from a file may have an index entry whose dead letter is missing. Let loadDeadLetters delete
	// it, which loses no job. Returning an error would stop the outbox permanently, because every server has the entry.
	c.loadDeadLetters()
	c.write()
	return nil
}

// isLarge reports whether a replicated commit should take no further changes, because a large log entry blocks
// replication. It measures the write set, since an op's size omits the records that the op moves.
func (c *change) isLarge() bool { return c.tx.WriteSetSize() >= commitBytes }

// jobGrowth is the disk space that is reserved for each unfinished job. It covers the job's assignment with a
// shortened error, its dead letter, or a small result.
const jobGrowth = 256

func (c *change) space() (forJobs, forResults int64) {
	return c.o.replicated.Space(jobGrowth * int64(c.pending+c.delayed))
}

// lacksSpaceFor reports whether p must be rejected to leave the servers enough disk space to finish the stored jobs.
func (c *change) lacksSpaceFor(p *op) bool {
	forJobs, forResults := c.space()
	written := int64(c.tx.WriteSetSize())
	if p.size > 0 {
		return written+p.size > forJobs
	}
	// Part of the reserve always belongs to results. A result therefore waits for space only if other results exist
	// that will expire and free some.
	return p.outgrowsJob && written > forResults && c.resultsSize >= forResults-forJobs
}

// fitErrorText shortens the error of an attempt while the servers are low on disk space. Unlike a result, a failure
// cannot wait for space, because the job must be retried. The errors of a large backlog could otherwise fill the
// disks.
func (c *change) fitErrorText(text string) string {
	const shortText = 48
	if len(text) <= shortText || !c.o.isReplicated() {
		return text
	}
	if forJobs, _ := c.space(); forJobs > int64(c.tx.WriteSetSize()+len(text)) {
		return text
	}
	return strings.ToValidUTF8(text[:shortText], "") + "..."
}

func (o *Outbox) commitReplicated(ops []*op) {
	for len(ops) > 0 {
		part := ops
		err := o.commit(func(c *change) error {
			c.saveReads()
			for i, p := range ops {
				if c.isLarge() {
					part = ops[:i]
					break
				}
				if c.lacksSpaceFor(p) {
					p.Err = ErrDiskFull
					continue
				}
				p.Err = p.apply(c)
			}
			c.space() // updates the journal's reserve for the remaining jobs
			return nil
		})
		o.finish(part, err)
		ops = ops[len(part):]
	}
}
