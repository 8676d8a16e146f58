package outbox

import "github.com/parley-mesh/parley/outbox/internal/store"

// This file divides the outbox's limits among its receivers, so that one receiver cannot exhaust them for the others.

// maxShareRatio is how many bytes of a limit a receiver may use for each byte that stays free. One receiver can therefore
// use nine tenths. The largest receiver is always refused first, and several large ones still leave some space.
const maxShareRatio = 9

// checkShare returns a *FullError unless a receiver that already uses own bytes of a limit may add size bytes. A
// receiver that uses nothing may take all the free space, because some messages would otherwise never fit into a
// small outbox.
func checkShare(what string, own, size, used, limit int64) error {
	free := limit - used - size
	if free < 0 || own > 0 && (own+size)/maxShareRatio > free {
		return &FullError{What: what, Used: used, Size: size, Limit: limit}
	}
	return nil
}

// shareKind is a kind of record whose size is tracked per receiver. Queued messages are tracked in state.bytes
// instead.
type shareKind int

const (
	delayedShare shareKind = iota
	keyShare
	deadShare
	unreadShare    // results that have not been read
	evictableShare // all other records of finished jobs
	shareKinds
)

// shares holds the bytes that each receiver uses.
type shares [shareKinds]map[string]int64

func (s *shares) add(kind shareKind, node string, delta int64) {
	if s[kind] == nil {
		s[kind] = make(map[string]int64)
	}
	s[kind][node] += delta
}

func (s *shares) merge(deltas *shares) {
	for kind := range shareKinds {
		for node, delta := range deltas[kind] {
			s.add(kind, node, delta)
			if s[kind][node] == 0 {
				delete(s[kind], node)
			}
		}
	}
}

func (c *change) share(kind shareKind, node string) int64 {
	return c.o.shares[kind][node] + c.shares[kind][node] // no lock is needed, because only this goroutine writes shares
}

func (c *change) largestShare(kind shareKind) (largest string) {
	var most int64
	for _, nodes := range []map[string]int64{c.o.shares[kind], c.shares[kind]} {
		for node := range nodes {
			if size := c.share(kind, node); size > most {
				largest, most = node, size
			}
		}
	}
	return largest
}

// messageShare returns the bytes of Config.MaxBytes that node uses.
func (c *change) messageShare(node string) int64 {
	own := c.share(delayedShare, node) + c.share(deadShare, node)
	if st := c.state(node); st != nil {
		own += int64(st.bytes)
	}
	return own
}

func (c *change) admitMessage(node string, size int64) error {
	return checkShare(fullOfMessages, c.messageShare(node), size, c.used+c.deadSize, c.o.cfg.MaxBytes)
}

// hasSpaceForText reports whether a new dead letter may keep its text. A failure cannot be refused, so the texts of a
// full share may take about half of the space that it leaves to the other receivers.
func (c *change) hasSpaceForText(node string, a *deadLetter) bool {
	size := store.Cost(len(a.value) + len(a.text))
	return (c.messageShare(node)+size)/(2*maxShareRatio) <= c.o.cfg.MaxBytes-c.used-c.deadSize-size
}

// mayReserveLocked applies the check of admitMessage early, before an op is queued. That bounds the memory of queued
// ops, and prevents a receiver at its limit from reserving the other receivers' space.
func (o *Outbox) mayReserveLocked(node string, size int64) error {
	own := o.shares[delayedShare][node] + o.shares[deadShare][node]
	if q := o.queues[node]; q != nil {
		own += int64(q.state.bytes)
	}
	return checkShare(fullOfMessages, own, size, o.used+o.deadSize+o.reserved, o.cfg.MaxBytes)
}
