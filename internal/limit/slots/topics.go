package slots

import (
	"container/list"
	"strings"
)

// idleTopics is the number of idle topics that may be cached, so that an isolated call does not allocate.
const idleTopics = 64

type topic struct {
	name        string
	all, common load
	family      *family
	limit       limit

	queue list.List     // *Waiter values, oldest first
	entry *list.Element // in Pool.waiting while queue is not empty
}

// A family consists of the topics with the same first token, such as "render.1" and "render.2".
type family struct {
	spare  load
	probes int
}

// topics holds the topics that have calls, and some idle ones.
type topics struct {
	latest   *topic
	byName   map[string]*topic
	families map[string]*family
	kept     int // number of topics that the last sweep kept
}

// get may evict any idle topic.
func (ts *topics) get(name string) *topic {
	if ts.latest != nil && ts.latest.name == name {
		return ts.latest
	}
	t := ts.byName[name]
	if t == nil {
		if ts.byName == nil || len(ts.byName) >= 2*ts.kept+idleTopics {
			ts.sweep()
		}
		t = &topic{name: name, family: ts.families[familyOf(name)]}
		if t.family == nil {
			t.family = new(family)
		}
		ts.put(t)
	}
	ts.latest = t
	return t
}

func (ts *topics) put(t *topic) {
	ts.byName[t.name] = t
	ts.families[familyOf(t.name)] = t.family
}

func (ts *topics) sweep() {
	all := ts.byName
	ts.byName, ts.families = make(map[string]*topic), make(map[string]*family)
	for _, t := range all {
		if t.all.calls > 0 || t.queue.Len() > 0 {
			ts.put(t)
		}
	}
	ts.kept = len(ts.byName)
}

func familyOf(topic string) string {
	family, _, _ := strings.Cut(topic, ".")
	return family
}
