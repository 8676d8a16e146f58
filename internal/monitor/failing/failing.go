// Package failing tracks the topics whose handlers fail repeatedly, for a node's status report.
package failing

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	maxTopics = 16      // topics with a Streak; the one that failed least recently is evicted
	maxText   = 1 << 10 // maximum length of an error, in runes

	// Retention is how long a Streak is kept after its last message.
	Retention = 5 * time.Minute
)

// Streak counts the consecutive messages on one topic that were not handled.
type Streak struct {
	Topic          string
	Failed, NotNow int
	Jobs           Jobs // the stored jobs among Failed
	First, Last    time.Time
	Error          string // the latest error
}

// Table holds a node's streaks. The zero value is empty, and its methods are safe for concurrent use. The methods
// that record a result do nothing on a nil Table.
type Table struct {
	mu sync.Mutex // serializes writers

	// streaks is copy-on-write, so that Handled usually needs no lock. mu guards the Streak values.
	streaks atomic.Pointer[map[string]*Streak]
}

func (t *Table) Handled(topic string) {
	if t == nil {
		return
	}
	if all := t.streaks.Load(); all != nil && (*all)[topic] != nil {
		t.remove(topic)
	}
}

func (t *Table) remove(topic string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := t.clone()
	delete(all, topic)
	t.streaks.Store(&all)
}

func (t *Table) load() map[string]*Streak {
	if all := t.streaks.Load(); all != nil {
		return *all
	}
	return nil
}

func (t *Table) clone() map[string]*Streak {
	all := make(map[string]*Streak)
	maps.Copy(all, t.load())
	return all
}

// Failed adds a message to the topic's streak. notNow means that the handler postponed the message.
func (t *Table) Failed(topic, text string, notNow bool) { t.FailedJob(topic, "", text, notNow) }

func (t *Table) FailedJob(topic, id, text string, notNow bool) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	s := t.load()[topic]
	if s == nil || now.Sub(s.Last) > Retention {
		s = t.addLocked(strings.Clone(topic), now)
	}
	s.Last, s.Error = now, fmt.Sprintf("%.*s", maxText, text)
	if notNow {
		s.NotNow++
	} else {
		s.Failed++
		s.Jobs.Add(id)
	}
}

// addLocked starts a streak. t.mu is held.
func (t *Table) addLocked(topic string, now time.Time) *Streak {
	all := t.clone()
	if len(all) == maxTopics && all[topic] == nil {
		oldest := slices.MinFunc(slices.Collect(maps.Values(all)), func(a, b *Streak) int { return a.Last.Compare(b.Last) })
		delete(all, oldest.Topic)
	}
	all[topic] = &Streak{Topic: topic, First: now}
	t.streaks.Store(&all)
	return all[topic]
}

func (t *Table) Streaks() (recent []Streak) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.load() {
		if time.Since(s.Last) <= Retention {
			recent = append(recent, *s)
		}
	}
	slices.SortFunc(recent, func(a, b Streak) int { return strings.Compare(a.Topic, b.Topic) })
	return recent
}
