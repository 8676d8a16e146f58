package pubsub

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

var errMalformed = errors.New("malformed pub/sub message")

// These values of wirefmt.TopicCall.Number are used with the topic directory.
const (
	// introducesDeclared marks a TopicIntroduce from a subscriber that uses the topic directory, so the reply can omit
	// the publishers that the directory reports.
	introducesDeclared = 1

	// fetchesSelectively is a flag in the Number of a TopicFetchChanges. With it, a publisher asks to be notified only
	// of changes that match its topics. It is sent only to subscribers that use the topic directory.
	fetchesSelectively = 1 << 63
)

// A run is a sequence of consecutive messages from one publisher on one topic. Subscriptions share the run, and each
// decodes the messages as it handles them.
type run struct {
	wirefmt.TopicRun
	from    string
	arrived time.Time
	isFinal bool    // it came in a TopicFinalBatch
	since   uint64  // orders the instances of the publishing node; later instances have larger values
	result  *result // set only for an Acked message

	// These fields manage the memory of the bodies; see pubsub_buffers.go.
	buffer  *pooledBuffer // nil if the bodies are not pooled
	memory  *budget.Shared
	holders atomic.Int32 // number of subscriptions that have not finished the run
}

// isStampOnly reports whether r carries no message, only the time at which its topic's retained message was last set
// or cleared; see publish_retained.go.
func (r *run) isStampOnly() bool { return r.Kind == wirefmt.TopicReplay && r.Stamp != 0 && r.isEmpty() }

// isEmpty reports whether r is a single message without a body.
func (r *run) isEmpty() bool { return len(r.Bodies) == 1 }

func (r *run) hasMessages() bool { return r.Kind != wirefmt.TopicGap && !r.isStampOnly() }

func (r *run) lost() int {
	if r.isStampOnly() {
		return 0
	}
	return r.Count
}

type peerCall struct {
	wirefmt.TopicCall
	runs []*run
}

// parseCall decodes and validates a request. The message bodies alias b.
func parseCall(b []byte) (c peerCall, err error) {
	c.TopicCall, err = wirefmt.ParseTopicCall(b)
	if err != nil {
		return c, err
	}
	for rest := c.Runs; len(rest) > 0; {
		r := new(run)
		r.TopicRun, rest, err = wirefmt.CutTopicRun(rest)
		// An empty topic is valid: a report of dropped messages (TopicGap) uses it to mean all topics.
		if err == nil && r.Topic != "" {
			err = CheckTopic(r.Topic)
		}
		if err != nil {
			return c, err
		}
		c.runs = append(c.runs, r)
	}
	if c.Op == wirefmt.TopicJob && !c.isValidJob() {
		return c, fmt.Errorf("%w: a job must be one message or one gap", errMalformed)
	}
	return c, nil
}

func (c *peerCall) isValidJob() bool {
	if len(c.runs) != 1 || c.Number > wirefmt.MaxTopicCount {
		return false
	}
	r := c.runs[0]
	return r.Kind != wirefmt.TopicReplay && r.Topic != "" && r.Count == 1
}

// A selector describes a subscription to publishers: a pattern and an optional group.
type selector struct{ pattern, group string }

func (s selector) size() int { return wirefmt.TopicSelector{Pattern: s.pattern, Group: s.group}.Size() }

func parseInterest(b []byte) (wirefmt.TopicInterest, error) {
	in, err := wirefmt.ParseTopicInterest(b)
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
