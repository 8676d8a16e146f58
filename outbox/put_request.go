package outbox

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// This file deduplicates the Put requests that agents forward to a shared outbox; see wiring.PutRequest. Each agent
// numbers its requests within a session, and reports a floor below which it will not retry. The records are committed
// with the job. They are kept separate from idempotency keys, which they would displace within seconds.

// bucketRequests holds two kinds of records:
//
//	's' origin 0 session:8           → floor:8 last-used:8
//	'r' origin 0 session:8 number:8  → job number:8
var bucketRequests = []byte("requests")

const (
	sessionPrefix = "s"
	requestPrefix = "r"

	sessionRetention  = 24 * time.Hour // much longer than an agent retries a request
	maxOriginSessions = 16             // each restart of an agent starts a new session
	maxOpenRequests   = 1 << 20        // limit on the distance between a session's floor and its latest request
)

var (
	errRequestAbandoned = errors.New("its sender has already given up on this request")
	errTooManyRequests  = errors.New("its sender has made too many requests since its oldest unfinished one")
)

// A forwardedPut identifies a forwarded request. It is the zero value for a Put that was not forwarded.
type forwardedPut struct {
	wiring.PutRequest
	origin string
}

func forwardedPutOf(extra wiring.PutOptions) forwardedPut {
	return forwardedPut{extra.Request, delivery.OriginName(extra.Origin)}
}

func (p forwardedPut) session() string {
	return p.origin + "\x00" + string(store.SeqKey(p.Session))
}

func requestKey(session string, number uint64) []byte {
	return store.Append64([]byte(requestPrefix+session), number)
}

// sessionState is the record of a session. A missing or damaged record reads as the zero value.
type sessionState struct {
	floor    uint64
	lastUsed instant
}

func (c *change) readSession(session string) sessionState {
	b, _ := c.readRequestRecord([]byte(sessionPrefix+session), 16)
	if b == nil {
		return sessionState{}
	}
	return sessionState{binary.BigEndian.Uint64(b), instant(binary.BigEndian.Uint64(b[8:]))}
}

func (c *change) readRequestRecord(key []byte, size int) ([]byte, error) {
	value := c.tx.Bucket(bucketRequests).Get(key)
	if value == nil {
		return nil, nil
	}
	return verifyChecksum("the record of a forwarded job", "request "+string(key), value, size)
}

func (c *change) writeRequestRecord(key []byte, fields ...uint64) {
	value := store.Append64(make([]byte, store.HeaderSize), fields...)
	c.tx.EnsureBucket(bucketRequests).Put(key, store.AddChecksum("request "+string(key), value))
}

// findDuplicateRequest returns the number of the job that an earlier copy of p has stored, or 0 if p is new.
func (c *change) findDuplicateRequest(p forwardedPut) (uint64, error) {
	if p.Number == 0 {
		return 0, nil
	}
	session := p.session()
	if p.Number < max(p.Floor, c.readSession(session).floor) {
		return 0, errRequestAbandoned // a late duplicate, whose record may have been deleted
	}
	if p.Number-p.Floor >= maxOpenRequests {
		return 0, errTooManyRequests
	}
	b, err := c.readRequestRecord(requestKey(session, p.Number), 8)
	if err != nil {
		return 0, fmt.Errorf("%w: %w", ErrUncertain, err)
	}
	if b == nil {
		return 0, nil
	}
	return binary.BigEndian.Uint64(b), nil
}

func (c *change) rememberRequest(p forwardedPut, id ID) {
	if p.Number == 0 {
		return
	}
	session := p.session()
	state := c.readSession(session)
	if state == (sessionState{}) {
		c.expireSessions(p.origin)
	}
	if p.Floor > state.floor {
		c.forgetRequests(session, p.Floor)
	}
	c.writeRequestRecord([]byte(sessionPrefix+session), max(p.Floor, state.floor), uint64(c.o.clock.now()))
	c.writeRequestRecord(requestKey(session, p.Number), id.Seq)
}

func (c *change) forgetRequests(session string, floor uint64) {
	bucket, end := c.tx.Bucket(bucketRequests), requestKey(session, floor)
	var keys [][]byte
	for key := range bucket.Pairs(requestKey(session, 0)) {
		if bytes.Compare(key, end) >= 0 {
			break
		}
		keys = append(keys, key)
	}
	for _, key := range keys {
		bucket.Delete(key)
	}
}

func (c *change) expireSessions(origin string) {
	var expired, ofOrigin []string
	for key := range c.tx.Bucket(bucketRequests).Pairs([]byte(sessionPrefix)) {
		session := string(key[len(sessionPrefix):])
		state := c.readSession(session)
		switch {
		case state != sessionState{} && c.o.clock.now().sub(state.lastUsed) > sessionRetention:
			expired = append(expired, session)
		case bytes.HasPrefix(key, []byte(sessionPrefix+origin+"\x00")):
			ofOrigin = append(ofOrigin, session)
		}
	}
	slices.SortFunc(ofOrigin, func(a, b string) int {
		return cmp.Compare(c.readSession(a).lastUsed, c.readSession(b).lastUsed)
	})
	excess := max(len(ofOrigin)+1-maxOriginSessions, 0)
	for _, session := range append(expired, ofOrigin[:excess]...) {
		c.forgetRequests(session, ^uint64(0))
		c.tx.Bucket(bucketRequests).Delete([]byte(sessionPrefix + session))
	}
}
