package agentconn

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"os"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// Map is a map of the agent. Each call has its own session. Errors are *api.Faults.
type Map struct {
	Agent   *Client
	Name    string
	Timeout time.Duration // for each answer of the agent, except for the changes of a watch
	Wait    bool          // fail unless the agent's copy catches up

	Found func(api.MapState) // gets the state of the copy that a call uses; required
	Idle  func() error       // is called before each wait for the agent; may be nil
}

// Maps describes the maps that the agent holds.
func (c *Client) Maps(ctx context.Context, timeout time.Duration) ([]api.MapInfo, error) {
	result, err := Map{Agent: c, Timeout: timeout}.call(ctx, frame.FromClient{Type: frame.TypeMaps})
	return result.Maps, err
}

// Get returns the value of a key, or nil.
func (m Map) Get(ctx context.Context, key string) (json.RawMessage, error) {
	result, err := m.call(ctx, frame.FromClient{Type: frame.TypeMapGet, Map: frame.MapFields{Key: &key}})
	return result.Reply, err
}

// Set gives a key a value, or a default.
func (m Map) Set(ctx context.Context, key string, value []byte, isDefault bool) error {
	_, err := m.call(ctx, frame.FromClient{Type: frame.TypeMapSet, Map: frame.MapFields{Key: &key, Default: isDefault}, Body: value})
	return err
}

// Delete deletes a key.
func (m Map) Delete(ctx context.Context, key string) error {
	_, err := m.call(ctx, frame.FromClient{Type: frame.TypeMapDelete, Map: frame.MapFields{Key: &key}})
	return err
}

// List yields the keys that begin with prefix, sorted. A value is valid until the next entry.
func (m Map) List(ctx context.Context, prefix string) iter.Seq2[api.MapEntry, error] {
	return m.entries(ctx, frame.FromClient{Type: frame.TypeMapList, Map: frame.MapFields{Prefix: prefix}})
}

// Watch is List, followed by the mark and the changes. It ends with an error.
func (m Map) Watch(ctx context.Context, prefix string) iter.Seq2[api.MapEntry, error] {
	return m.entries(ctx, frame.FromClient{Type: frame.TypeMapWatch, Map: frame.MapFields{Prefix: prefix}})
}

// WatchAgain is Watch for a caller whose earlier watch has broken. The agent delays the mark while it may still be
// fetching keys, so that the caller can infer deletions from the keys that are missing at the mark.
func (m Map) WatchAgain(ctx context.Context, prefix string) iter.Seq2[api.MapEntry, error] {
	return m.entries(ctx, frame.FromClient{Type: frame.TypeMapWatch, Map: frame.MapFields{Prefix: prefix, Again: true}})
}

func (m Map) call(ctx context.Context, request frame.FromClient) (result frame.FromAgent, err error) {
	err = m.exchange(ctx, request, func(f *frame.FromAgent) bool {
		result = *f
		return f.Type != frame.TypeResult
	})
	return result, err
}

func (m Map) entries(ctx context.Context, request frame.FromClient) iter.Seq2[api.MapEntry, error] {
	return func(yield func(api.MapEntry, error) bool) {
		err := m.exchange(ctx, request, func(f *frame.FromAgent) bool {
			switch {
			case f.Type == frame.TypeReady:
				return yield(api.MapEntry{Ready: true}, nil)
			case f.Type == frame.TypeEntry && f.Key != nil:
				return yield(api.MapEntry{Key: *f.Key, Value: f.Reply, Error: f.Error}, nil)
			}
			return f.Type != frame.TypeEnd
		})
		if err != nil {
			yield(api.MapEntry{}, err)
		}
	}
}

// exchange sends a request, and passes the agent's frames to take until that returns false or the request fails.
func (m Map) exchange(ctx context.Context, request frame.FromClient, take func(*frame.FromAgent) (more bool)) error {
	s, err := m.open(ctx)
	if err != nil {
		return err
	}
	defer s.close(grace)
	defer context.AfterFunc(ctx, func() { _ = s.conn.Close() })()
	request.Ref, request.Map.Name, request.Timeout, request.Wait = attachmentRef, m.Name, m.Timeout, m.Wait
	s.send(&request)

	patience := m.Timeout + m.Agent.Grace
	frames := frame.NewReader(readerFunc(func(b []byte) (int, error) {
		if m.Idle != nil {
			if err := m.Idle(); err != nil {
				return 0, api.NewFault(api.CodeInternal, "", err.Error(), err)
			}
		}
		var deadline time.Time
		if patience > 0 {
			deadline = time.Now().Add(patience)
		}
		_ = s.conn.SetReadDeadline(deadline)
		return s.in.Read(b)
	}))
	var f frame.FromAgent
	for {
		if err := frames.ReadAgent(&f); err != nil {
			return m.explainBreak(ctx, request.Type, err)
		}
		switch {
		case f.Error != nil && f.Type != frame.TypeEntry:
			return faultIn(&f)
		case f.Sync != "":
			m.Found(api.MapState{Sync: f.Sync, Warning: f.Warning})
		}
		if f.Type == frame.TypeReady || request.Map.Again {
			patience = 0 // the next change, or a delayed mark, may take any time
		}
		if !take(&f) {
			return nil
		}
		if f.Seq != 0 {
			s.send(&frame.FromClient{Type: frame.TypeAnswer, Ref: f.Ref, Seq: f.Seq})
		}
	}
}

func (m Map) open(ctx context.Context) (*session, error) {
	ctx, cancel := context.WithTimeout(ctx, m.Timeout+m.Agent.Grace)
	defer cancel()
	s, err := m.Agent.openSession(ctx)
	switch {
	case err == nil && s.version >= frame.VersionMaps:
		return s, nil
	case err == nil:
		s.close(grace)
	case !errors.Is(err, ErrNoSessions):
		return nil, err
	}
	return nil, api.NewFault(api.CodeNoMap, "", fmt.Sprintf(
		"the agent at %s runs an older release, which does not support maps; restart it with this version and --map", m.Agent.path()), err)
}

// explainBreak returns the fault for a session that has ended before the request of that kind.
func (m Map) explainBreak(ctx context.Context, kind string, err error) error {
	var outcome string
	if kind == frame.TypeMapSet || kind == frame.TypeMapDelete {
		outcome = api.Unknown
	}
	switch {
	case errors.As(err, new(*api.Fault)):
		return err
	case errors.Is(err, os.ErrDeadlineExceeded):
		return m.Agent.frozen(err, outcome)
	case kind == frame.TypeMapWatch && ctx.Err() == nil:
		return m.Agent.ended(err)
	}
	return m.Agent.unreachable(ctx, err, outcome)
}
