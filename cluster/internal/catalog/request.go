package catalog

import (
	"fmt"
	"maps"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// replyRate limits the replies to one instance.
var replyRate = pace.Rate{Every: 40 * time.Millisecond, Burst: 1}

// parseRequest returns a request without verifying it.
func (c *Catalog) parseRequest(kind byte, payload []byte) wire.Request {
	if !c.IsSecured {
		return wire.Request{Kind: kind, Body: payload}
	}
	return wire.ParseRequest(kind, payload)
}

// acceptRequest reports whether q is authentic, is not a replay, and is within replyRate.
func (c *Catalog) acceptRequest(q wire.Request, from *roster.Record) bool {
	if c.VerifySeal(from.Name, q.Seal, wire.PurposeRequest, q.Signed()...) != nil {
		return false
	}
	c.Roster.Lock()
	defer c.Roster.Unlock()
	key := fmt.Sprintf("%02x%s", q.Kind, from.Key)
	if c.IsSecured {
		if q.Number <= c.requestsSeen[key] {
			return false
		}
		if len(c.requestsSeen) > 4*c.Table.Live+1024 {
			maps.DeleteFunc(c.requestsSeen, func(key string, _ uint64) bool { return !c.Table.Get(key[2:]).Alive() })
		}
		c.requestsSeen[key] = q.Number
	}
	if current := c.Table.Current(from.Name); current != nil && current.Key == from.Key {
		return c.Limiter.Allow(key, replyRate)
	}
	// All instances of a name other than the current one share one rate limit, so that a peer cannot multiply its limit
	// by creating instances and flood a third party with replies. The burst is for observers, several of which may use
	// one certificate.
	return c.Limiter.Allow(key[:2]+from.Name, pace.Rate{Every: replyRate.Every, Burst: 8})
}

// signRequest returns the payload of a signed request. Without the signature, anyone with the gossip key could forge
// requests and use up this node's rate limit at the peer.
func (c *Catalog) signRequest(kind byte, body []byte) (_ []byte, err error) {
	q := wire.Request{Kind: kind, Number: c.requestsSent.Add(1), Body: body}
	q.Seal, err = c.Publisher.Seal(wire.PurposeRequest, q.Signed()...)
	return q.Payload(), err
}
