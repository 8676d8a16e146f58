package status

import (
	"slices"
	"strings"
	"time"
)

const maxUnheard = 16 // topics

// NoListener records that a message from a node had no listener. The Messenger calls it automatically. It is
// exported for messages that are rejected before they reach the Messenger.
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

// SetListening sets a function that reports whether a topic currently has a listener and, if it does not,
// suggests a similar topic that does. Reports then omit a topic as soon as it has a listener, instead of after
// [Recent].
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
		isResolved := time.Since(u.Last) >= Recent
		if !isResolved && listens != nil {
			isResolved, u.Near = listens(u.Topic)
		}
		if !isResolved {
			recent = append(recent, u)
		}
	}
	return recent
}
