package pubsub

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/budget"
)

var errMalformed = errors.New("malformed pub/sub message")

// Two values of codec.TopicCall.Number belong to the topic directory.
const (
	// introducesDeclared marks the TopicIntroduce of a subscriber that finds publishing leaves through the directory.
	// Earlier releases ignore it.
	introducesDeclared = 1

	// fetchesSelectively is a bit in the revision of a TopicFetchChanges. The publisher has declared its topics, and wants
	// to be notified only of matching changes. It is sent only to a node that has declared its patterns.
	fetchesSelectively = 1 << 63
)

// run is consecutive messages of one publisher. Subscriptions share it and decode it as they go.
type run struct {
	codec.TopicRun
	from   string
	since  uint64  // see feed
	result *result // if Acked

	// See pubsub_buffers.go.
	buffer  *pooledBuffer // nil: the bodies are left to the garbage collector
	memory  *budget.Shared
	holders atomic.Int32 // the subscriptions that have not finished it
}

// isStampOnly reports whether r only says when its topic was last kept or released; see publish_retained.go.
func (r *run) isStampOnly() bool { return r.Kind == codec.TopicReplay && r.Stamp != 0 && r.isEmpty() }

// isEmpty reports whether r is a single message without a body.
func (r *run) isEmpty() bool { return len(r.Bodies) == 1 }

func (r *run) hasMessages() bool { return r.Kind != codec.TopicGap && !r.isStampOnly() }

// lost returns how many messages a subscription misses if r is dropped.
func (r *run) lost() int {
	if r.isStampOnly() {
		return 0
	}
	return r.Count
}

// peerCall is a request of a peer, with its runs decoded.
type peerCall struct {
	codec.TopicCall
	runs []*run
}

// parseCall checks a whole call. The bodies alias b.
func parseCall(b []byte) (c peerCall, err error) {
	c.TopicCall, err = codec.ParseTopicCall(b)
	if err != nil {
		return c, err
	}
	for rest := c.Runs; len(rest) > 0; {
		r := new(run)
		r.TopicRun, rest, err = codec.CutTopicRun(rest)
		// A gap may have no topic: it then counts the dropped messages of any.
		if err == nil && r.Topic != "" {
			err = CheckTopic(r.Topic)
		}
		if err != nil {
			return c, err
		}
		c.runs = append(c.runs, r)
	}
	if c.Op == codec.TopicJob && !c.isValidJob() {
		return c, fmt.Errorf("%w: a job must be one message or one gap", errMalformed)
	}
	return c, nil
}

func (c *peerCall) isValidJob() bool {
	if len(c.runs) != 1 || c.Number > codec.MaxTopicCount {
		return false
	}
	r := c.runs[0]
	return r.Kind != codec.TopicReplay && r.Topic != "" && r.Count == 1
}

// selector is one entry of a node's interest.
type selector struct{ pattern, group string }

func (s selector) size() int { return codec.TopicSelector{Pattern: s.pattern, Group: s.group}.Size() }

// parseInterest checks the reply to a fetch.
func parseInterest(b []byte) (codec.TopicInterest, error) {
	in, err := codec.ParseTopicInterest(b)
	if err != nil {
		return in, err
	}
	for _, s := range in.Selectors {
		if err := errors.Join(CheckPattern(s.Pattern), checkGroup(s.Group)); err != nil {
			return in, err
		}
	}
	return in, nil
}
