package mapset

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"iter"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
)

// Map is one map of a Set. Its methods are safe for concurrent use, and leave the map unchanged if they fail.
type Map struct {
	set    *Set
	spec   Spec
	shared *cluster.Map[json.RawMessage]
	opened time.Time
	holds  holds

	wasUsed atomic.Bool

	inSet  context.Context // cancelled, with a fault as the cause, when the Set removes the map
	cancel context.CancelCauseFunc
}

func (s *Set) open(spec Spec) (*Map, error) {
	shared, err := cluster.ShareMapWith[json.RawMessage](s.node, spec.Name, spec.MapOptions)
	if err != nil {
		return nil, err
	}
	m := &Map{set: s, spec: spec, shared: shared, opened: time.Now(), holds: holds{byKey: make(map[string][]*hold)}}
	m.inSet, m.cancel = context.WithCancelCause(context.Background())
	return m, nil
}

func (m *Map) remove() {
	m.cancel(fault(api.CodeNoMap, `the agent no longer has the map %s: a reload removed it from "map" in the configuration`, m.spec.Name))
	if err := m.shared.Close(); err != nil {
		m.set.log.Warn("a map was not closed cleanly", "map", m.spec.Name, "err", err)
	}
}

// AfterRemoval is like context.AfterFunc: it calls f when the map is removed from its Set, with a fault that explains
// why.
func (m *Map) AfterRemoval(f func(why error)) (stop func() bool) {
	return context.AfterFunc(m.inSet, func() { f(context.Cause(m.inSet)) })
}

func (m *Map) IsEmpty() bool { return m.shared.Len() == 0 }

func (m *Map) Get(key string) json.RawMessage {
	value, _ := m.shared.Get(key)
	return value
}

// CheckPolicy returns a fault if the policy forbids this node to write the map. It lets a write fail without first
// waiting for the replica to catch up.
func (m *Map) CheckPolicy(verb, key string) error {
	id := m.set.node.Identity()
	if id == nil {
		return nil
	}
	self, err := id.Peer(&tls.ConnectionState{PeerCertificates: []*x509.Certificate{id.Certificate()}})
	if err != nil || id.Allows(self, "write", m.spec.Name) { // if in doubt, let the write itself decide
		return nil
	}
	return m.explain(verb, key, cluster.ErrMayNotWrite)
}

// Set sets a key. In an owned map, the key then lasts as long as the agent.
func (m *Map) Set(key string, value []byte) error {
	value, err := normalize(value)
	if err != nil {
		return err
	}
	if m.spec.Owned {
		return m.addHold(key, &hold{value: value, fromSet: true})
	}
	return m.explain("set", key, m.shared.Set(key, value))
}

// SetDefault sets a key to a value that any other write overrides.
func (m *Map) SetDefault(key string, value []byte) error {
	if m.spec.MapOptions != (cluster.MapOptions{}) {
		return fault(api.CodeUsage, "the map %s has owned keys or a maximum age, so it does not support defaults; set the key, or use a map without options", m.spec)
	}
	value, err := normalize(value)
	if err != nil {
		return err
	}
	return m.explain("set", key, m.shared.SetDefault(key, value))
}

func normalize(value []byte) (json.RawMessage, error) {
	if !utf8.Valid(value) || !json.Valid(value) {
		return nil, fault(api.CodeUsage, "the value %.40q is not valid UTF-8 JSON; put a string in double quotes", value)
	}
	text, err := json.Marshal(json.RawMessage(value))
	if len(text) > api.MaxMessage {
		return nil, fault(api.CodeTooLarge, "the value is %d bytes after escaping, and the limit is %d; split it across several keys", len(text), api.MaxMessage)
	}
	return text, err
}

// Delete deletes a key. In an owned map, it undoes only Set, and does not affect clients' holds.
func (m *Map) Delete(key string) error {
	if m.spec.Owned {
		return m.deleteOwned(key)
	}
	return m.explain("delete", key, m.shared.Delete(key))
}

// List yields the keys that begin with prefix, sorted. If ctx is done first, it yields the context's cause and stops.
func (m *Map) List(ctx context.Context, prefix string) iter.Seq2[api.MapEntry, error] {
	return func(yield func(api.MapEntry, error) bool) {
		for key, value := range m.shared.Prefix(prefix) {
			err := context.Cause(ctx)
			if !yield(api.MapEntry{Key: key, Value: value}, err) || err != nil {
				return
			}
		}
	}
}

// Watch yields the keys that begin with prefix, then a marker entry with Ready set, and then all changes. Its final
// error is the cause of ctx, or a fault if the map was closed.
func (m *Map) Watch(ctx context.Context, prefix string) iter.Seq2[api.MapEntry, error] {
	return func(yield func(api.MapEntry, error) bool) {
		for change := range m.shared.WatchPrefix(ctx, prefix) {
			if !yield(api.MapEntry{Key: change.Key, Value: change.Value, Ready: change.Ready}, nil) {
				return
			}
		}
		if err := context.Cause(ctx); err != nil {
			yield(api.MapEntry{}, err)
			return
		}
		yield(api.MapEntry{}, m.whyClosed())
	}
}

func (m *Map) whyClosed() error {
	if err := context.Cause(m.inSet); err != nil {
		return err
	}
	return api.Stopping("", cluster.ErrClosed)
}

func (m *Map) explain(verb, key string, err error) error {
	const failed = "cannot %s %.80q in the map %s: "
	name := m.spec.Name
	switch {
	case err == nil:
		return nil
	case errors.Is(err, cluster.ErrClosed):
		return m.whyClosed()
	case errors.Is(err, cluster.ErrMayNotWrite):
		f := fault(api.CodeForbidden, failed+`the policy does not let %s write it; use the agent of a node with write access, or add "node:%[4]s write %[3]s" to the policy of all nodes`,
			verb, key, name, m.set.node.Name())
		f.Denied = true
		return f
	}
	if limit, ok := errors.AsType[*codec.LimitError](err); ok {
		return fault(api.CodeTooLarge, failed+"it would be %d bytes, and its limit is %d; delete keys with large values, or use an additional map",
			verb, key, name, limit.Size, limit.Limit)
	}
	return fault(api.CodeRefused, failed+"%v", verb, key, name, reason(err))
}

func reason(err error) error {
	if inner := errors.Unwrap(err); inner != nil {
		return inner
	}
	return err
}
