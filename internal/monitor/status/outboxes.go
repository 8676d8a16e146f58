package status

import (
	"reflect"
	"sync"

	"github.com/parley-mesh/parley/outbox"
)

const sharedStore = "shared_outbox"

type watchedOutbox struct {
	*outbox.Outbox
	name    string       // see Store.Name
	salvage outbox.Stats // the damage counts from salvaging the file at startup
}

// outboxes holds a node's local outbox, and the shared outbox while the node hosts one.
type outboxes struct {
	mu            sync.Mutex
	local, shared watchedOutbox // each may have a nil Outbox
	retired       outbox.Stats  // the counters of earlier shared outboxes
}

func watchOutbox(box *outbox.Outbox, name string) watchedOutbox {
	w := watchedOutbox{Outbox: box, name: name}
	if box != nil {
		if stats := box.Stats(); stats.Salvaged > 0 {
			w.salvage = stats
		}
	}
	return w
}

func (o *outboxes) setShared(box *outbox.Outbox) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if box == o.shared.Outbox {
		return
	}
	if o.shared.Outbox != nil {
		// Keep the counters, or Prometheus would treat the smaller sum as a restart and count the local outbox's
		// events again.
		addStats(&o.retired, withoutGauges(o.shared.Stats()))
	}
	o.shared = watchOutbox(box, sharedStore)
}

func (o *outboxes) all() []watchedOutbox {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.allLocked()
}

func (o *outboxes) allLocked() (all []watchedOutbox) {
	for _, box := range []watchedOutbox{o.local, o.shared} {
		if box.Outbox != nil {
			all = append(all, box)
		}
	}
	return all
}

// The counters that stats returns never decrease.
func (o *outboxes) stats() outbox.Stats {
	o.mu.Lock()
	defer o.mu.Unlock()
	sum := o.retired
	for _, box := range o.allLocked() {
		addStats(&sum, box.Stats())
	}
	return sum
}

func addStats(sum *outbox.Stats, s outbox.Stats) {
	to, from := reflect.ValueOf(sum).Elem(), reflect.ValueOf(s)
	for i := range to.NumField() {
		if field := to.Field(i); field.CanUint() {
			field.SetUint(field.Uint() + from.Field(i).Uint())
		}
	}
}

func withoutGauges(s outbox.Stats) outbox.Stats {
	s.Pending, s.PendingBytes, s.Delayed = 0, 0, 0
	s.Dead, s.DeadBytes = 0, 0
	s.Results, s.ResultBytes = 0, 0
	s.Receivers, s.Keys = 0, 0
	return s
}
