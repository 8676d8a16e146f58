package status

import (
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
)

// maxForbidden limits the Forbidden entries in a report. The most recent ones are kept.
const maxForbidden = 16

// Forbidden counts the messages of one sender, kind and topic that the node's policy has rejected.
type Forbidden struct {
	From     string    `json:"from"`
	Kind     string    `json:"kind"`            // the kind of message, as named in policies, such as "send"
	Topic    string    `json:"topic,omitempty"` // hidden unless the requesting node is the sender or may use the topic
	Messages uint64    `json:"messages"`        // the number of messages rejected since First
	First    time.Time `json:"first"`
	Last     time.Time `json:"last"`
}

func (r *Reporter) noteForbidden(from, kind, topic string) {
	now := time.Now()
	f := Forbidden{From: strings.Clone(from), Kind: kind, Topic: strings.Clone(topic), Messages: 1, First: now, Last: now}
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.IndexFunc(r.forbidden, func(old Forbidden) bool { return old.From == from && old.Kind == kind && old.Topic == topic })
	if i >= 0 {
		if old := r.forbidden[i]; now.Sub(old.Last) < Recent {
			f.First, f.Messages = old.First, old.Messages+1
		}
		r.forbidden = slices.Delete(r.forbidden, i, i+1)
	}
	r.forbidden = appendBounded(r.forbidden, f, maxForbidden)
}

func (r *Reporter) recentForbidden() []Forbidden {
	r.mu.Lock()
	all := slices.Clone(r.forbidden)
	r.mu.Unlock()
	return slices.DeleteFunc(all, func(f Forbidden) bool {
		return time.Since(f.Last) >= Recent || friend.Of(r.parts.Cluster).AllowsMember(f.From, f.Kind, f.Topic)
	})
}
