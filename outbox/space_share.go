package outbox

import (
	"encoding/binary"

	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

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
	resultShare
	shareKinds
)

type share struct {
	bytes   int64
	evicted uint64 // the receiver has no entries before this position in the index; see nextToEvict
}

type shares [shareKinds]map[string]share

func (s *shares) add(kind shareKind, node string, delta share) {
	if s[kind] == nil {
		s[kind] = make(map[string]share)
	}
	s[kind][node] = s[kind][node].plus(delta)
}

func (s share) plus(delta share) share {
	return share{bytes: s.bytes + delta.bytes, evicted: max(s.evicted, delta.evicted)}
}

func (s *shares) merge(deltas *shares) {
	for kind := range shareKinds {
		for node, delta := range deltas[kind] {
			s.add(kind, node, delta)
			if s[kind][node].bytes == 0 {
				delete(s[kind], node)
			}
		}
	}
}

func (c *change) share(kind shareKind, node string) share {
	return c.o.shares[kind][node].plus(c.shares[kind][node]) // no lock is needed, because only this goroutine writes shares
}

func (c *change) admitMessage(node string, size int64) error {
	own := c.share(delayedShare, node).bytes
	if st := c.state(node); st != nil {
		own += int64(st.bytes)
	}
	return checkShare(fullOfMessages, own, size, c.used, c.o.cfg.MaxBytes)
}

// mayReserveLocked applies the check of admitMessage early, before an op is queued. That bounds the memory of queued
// ops, and prevents a receiver at its limit from reserving the other receivers' space.
func (o *Outbox) mayReserveLocked(node string, size int64) error {
	own := o.shares[delayedShare][node].bytes
	if q := o.queues[node]; q != nil {
		own += int64(q.state.bytes)
	}
	return checkShare(fullOfMessages, own, size, o.used+o.reserved, o.cfg.MaxBytes)
}

// nextToEvict returns the oldest entry of the receiver with the largest share, or nil if index is empty. The keys of index
// begin with an ascending 64-bit position, and nodeOf returns the receiver of an entry.
func (c *change) nextToEvict(kind shareKind, index kv.Bucket, nodeOf func(k, v []byte) []byte) (k, v []byte) {
	var largest string
	var most share
	for _, nodes := range []map[string]share{c.o.shares[kind], c.shares[kind]} {
		for node := range nodes {
			if s := c.share(kind, node); s.bytes > most.bytes {
				largest, most = node, s
			}
		}
	}
	for k, v := range index.Pairs(store.SeqKey(most.evicted)) {
		if len(k) >= 8 && string(nodeOf(k, v)) == largest {
			c.shares.add(kind, largest, share{evicted: binary.BigEndian.Uint64(k)})
			return k, v
		}
	}
	return index.First() // the index is damaged
}
