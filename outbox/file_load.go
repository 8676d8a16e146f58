package outbox

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// load verifies the file, repairs what it can, and initializes the in-memory state.
func (o *Outbox) load() error {
	err := o.loadOnce(false)
	if errors.Is(err, ErrDiskFull) {
		err = o.loadOnce(true)
	}
	return err
}

func (o *Outbox) loadOnce(inPlace bool) error {
	var c *change
	isNew := true
	_, err := o.update(func(tx kv.Tx) (err error) {
		isNew = !tx.Bucket(store.MetaBucket).Exists()
		for _, name := range allBuckets() {
			tx.EnsureBucket(name)
		}
		c = o.newChange(tx)
		c.inPlace = inPlace
		store.Must(tx.CheckOwner(o.senderName(), c.damaged))
		var clockErr error
		o.clock, clockErr = startClock(tx.Bucket(store.MetaBucket).Get(keyClock), time.Since)
		c.loadResults() // must run before damaged records add further results
		covered := c.loadTombstones()
		c.loadDeadLetters()
		c.countAllKeys()
		for _, bucket := range [][]byte{bucketReceivers, bucketQueues} {
			for node := range tx.Bucket(bucket).Pairs(nil) {
				c.states[string(node)] = nil
			}
		}
		for node := range covered {
			c.states[node] = nil
		}
		for node := range c.states {
			c.loadQueue(node, covered[node])
		}
		if clockErr != nil {
			c.damaged(clockErr)
			c.restartExpiry()
		}
		c.loadJobs()
		c.loadOwnQueue()
		c.write()
		return nil
	})
	// A full disk is harmless if the commit only saves the clock. That is the case if c.logs is empty, because every
	// repair logs a message.
	if errors.Is(err, ErrDiskFull) && !isNew && len(c.logs) == 0 {
		err = nil
	}
	if err == nil {
		o.hasHistory = !isNew || store.HasDamagedCopy(o.store.Path())
		c.apply()
	}
	return err
}

func (c *change) countAllKeys() {
	for _, index := range keyIndexes {
		for k := range c.tx.Bucket(index).Pairs(nil) {
			c.countKey(keyOfTimeKey(k), 1)
		}
	}
}

func (c *change) loadJobs() {
	c.loadDelayed()
	c.verifyJobIndex()
	if !c.foundDamage && c.o.counted().Salvaged == 0 {
		return
	}
	for node, st := range c.states {
		if st != nil {
			c.restartTraces(node)
		}
	}
}

// loadQueue reads the state and every record of a receiver, and dead-letters the damaged records. covered is the
// receiver's highest sequence number that has a tombstone, or 0.
func (c *change) loadQueue(node string, covered uint64) {
	st, err := decodeState(node, c.tx.Bucket(bucketReceivers).Get([]byte(node)))
	err = cmp.Or(err, valid.Target(node))
	if err != nil {
		c.damaged(err)
		st = c.rebuildState(node, covered)
		if st.next == 0 {
			return
		}
	}
	st.mustJump, st.awaitsWatermark = true, true
	c.states[node], c.pending, c.used = &st, c.pending+st.count, c.used+int64(st.bytes)
	if st.tracedFrom == 0 {
		c.restartTraces(node)
	}
	c.verifyQueue(node)
}

func (c *change) verifyQueue(node string) {
	st := c.state(node)
	had, bad, causes := st.count, []stored(nil), []error(nil)
	c.resize(st, -int64(st.count), -int64(st.bytes))
	for s := range records(c.tx, node, nil) {
		c.resize(st, 1, store.Cost(len(s.value)))
		_, err := s.decode()
		if s.Seq <= st.acked || s.Seq >= st.next {
			if c.o.counted().Salvaged == 0 && c.o.ctx == nil { // a page is misplaced, so Open must salvage the file
				store.Must(brokenStructure(fmt.Sprintf("the queue of %s has key %.64x", node, s.key)))
			}
			err = cmp.Or(err, error(&DamagedError{"a record for " + node, fmt.Sprintf("its key is %x", s.key)}))
		}
		if err != nil {
			bad, causes = append(bad, s), append(causes, err)
		}
	}
	if st.count != had { // a lower count means that a page was lost
		c.count(&c.o.stats.Vanished, had-min(had, st.count))
		c.damaged(&DamagedError{"queue of receiver " + node, fmt.Sprintf("it has %d records, expected %d", st.count, had)})
	}
	for i, s := range bad {
		c.damagedRecord(s, causes[i])
	}
	if st.count != had {
		c.restartTraces(node)
	}
}

// rebuildState reconstructs a receiver's state from its records. It assumes that any of them may already have been
// delivered.
func (c *change) rebuildState(node string, covered uint64) (st state) {
	for s := range records(c.tx, node, nil) {
		if r, err := s.decode(); err == nil {
			if st.next == 0 {
				st.acked = s.Seq - 1
			}
			st.stream, st.next, st.offered = r.stream, s.Seq+1, s.Seq+1
		}
	}
	// A new message must not reuse a sequence number that has a tombstone.
	if covered > 0 && covered >= st.next {
		if st.next == 0 {
			st.stream, st.acked = newStream(), covered
		}
		st.next, st.offered = covered+1, covered
	}
	if st.next > 0 {
		st.next = max(st.next, lastNumber(c.tx, node)+1)
	}
	return st
}

// restartExpiry restarts the TTL of every message. It is used when the saved clock is damaged, because the elapsed time
// is then unknown.
func (c *change) restartExpiry() {
	c.tx.DeleteBucket(bucketExpiry)
	c.tx.EnsureBucket(bucketExpiry)
	for node := range c.states {
		for _, s := range slices.Collect(records(c.tx, node, nil)) {
			if r, _ := s.decode(); r.ttl > 0 {
				r.setTTL(r.ttl, c.o.clock.now())
				queueOf(c.tx, node).Put(s.key, r.encode(s.ID))
				c.expireAt(r.expires, s.ID)
			}
		}
	}
}

func (o *Outbox) damaged(err error) {
	o.count(&o.stats.Damaged, 1)
	o.log.Error("damaged data found on disk", slog.Any("err", err))
}

func (o *Outbox) openFile(dir string) (err error) {
	o.store, err = store.Open(dir, fileName, !o.cfg.noSync, wrapStoreError)
	if err == nil {
		err = o.load()
	}
	if !isDamage(err) {
		return err
	}

	damage := err
	if o.store != nil {
		err := o.store.Close()
		if err != nil && !isDamage(err) {
			return err
		}
		o.store = nil
	}
	kept, count, err := store.Salvage(dir, fileName, damage, rescue, wrapStoreError)
	if err != nil {
		return err
	}
	o.count(&o.stats.Salvaged, 1)
	o.damaged(damage)
	o.log.Error("replaced a damaged file with its readable contents", slog.String("kept", kept), slog.Int("entries", count))
	o.store, err = store.Open(dir, fileName, true, wrapStoreError) // also syncs the directory
	if err != nil {
		return err
	}
	return o.load()
}
