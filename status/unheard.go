package status

import (
	"slices"
	"strings"
	"time"
)

const maxUnheard = 16 // topics

// NoListener records that a message from a node found no listener. The mailbox calls it
// by itself; it is exported for messages that are rejected before they get there.
func (r *Reporter) NoListener(from, topic string) {
	now := time.Now()
	u := Unheard{Topic: strings.Clone(topic), From: strings.Clone(from), Messages: 1, First: now, Last: now}
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.IndexFunc(r.unheard, func(old Unheard) bool { return old.Topic == topic }); i >= 0 {
		if old := r.unheard[i]; now.Sub(old.Last) < Recent {
			u.First, u.Messages = old.First, old.Messages+1
		}
		r.unheard = slices.Delete(r.unheard, i, i+1)
	} else if len(r.unheard) == maxUnheard {
		r.unheard = slices.Delete(r.unheard, 0, 1)
	}
	r.unheard = append(r.unheard, u)
}

// SetListening sets a function that tells whether a topic has a listener now, or else a similar
// topic that has. Reports then drop a topic as soon as it has a listener, and not only after [Recent].
func (r *Reporter) SetListening(listens func(topic string) (ok bool, near string)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.listens = listens
}

func (r *Reporter) recentUnheard() (recent []Unheard) {
	r.mu.Lock()
	all, listens := slices.Clone(r.unheard), r.listens
	r.mu.Unlock()
	for _, u := range all {
		mended := time.Since(u.Last) >= Recent
		if !mended && listens != nil {
			mended, u.Near = listens(u.Topic)
		}
		if !mended {
			recent = append(recent, u)
		}
	}
	return recent
}
