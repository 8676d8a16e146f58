package session

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/mapset"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

const mapLane = "map"

// A mapUse is a validated frame that operates on one map.
type mapUse struct {
	*mapset.Map
	kind, name  string
	key, prefix string
	value       []byte
	isDefault   bool
	isAgain     bool
	mustSync    bool
	timeout     time.Duration
}

func (s *session) mayReadMap(name string) bool { return s.Rights.CheckReadMap(name) == nil }

func (s *session) describeMaps(f *frame.FromClient) error {
	visible := slices.DeleteFunc(s.Maps.Describe(), func(m api.MapInfo) bool { return !s.mayReadMap(m.Name) })
	s.send(frame.FromAgent{Type: frame.TypeResult, Ref: f.Ref, Maps: visible})
	return nil
}

func (s *session) checkMapUse(f *frame.FromClient) (*mapUse, error) {
	u := &mapUse{
		kind: f.Type, name: f.Map.Name, prefix: f.Map.Prefix, value: bytes.Clone(f.Body),
		isDefault: f.Map.Default, isAgain: f.Map.Again, mustSync: f.Wait, timeout: cmp.Or(f.Timeout, s.Timeout),
	}
	if f.Map.Key != nil {
		u.key = *f.Map.Key
	} else if f.Type != frame.TypeMapList && f.Type != frame.TypeMapWatch {
		return nil, usage("a frame of type %s requires a key", f.Type)
	}
	if size := max(len(u.key), len(u.prefix)); size > api.MaxMapKey {
		return nil, api.NewFault(api.CodeTooLarge, "", fmt.Sprintf("a key or prefix of %d bytes is too long; the limit is %d", size, api.MaxMapKey), nil)
	}
	var err error
	u.Map, err = s.Maps.Find(u.name)
	if err != nil {
		return nil, err
	}
	switch f.Type {
	case frame.TypeMapSet, frame.TypeMapHold:
		err = u.CheckPolicy("set", u.key)
	case frame.TypeMapDelete:
		err = u.CheckPolicy("delete", u.key)
	}
	return u, err
}

// awaitMap calls the callback exactly once: in the map's lane when the map is ready, or earlier with an error on a
// timeout or cancellation. size is the frame's memory that s.calls has not counted.
func (s *session) awaitMap(ctx context.Context, u *mapUse, size int, then func(api.MapState, error)) {
	waiting, cancel := context.WithTimeout(ctx, u.timeout)
	late := func() error {
		return api.Explain(api.CodeTimeout, "", "timed out behind earlier frames of this connection for the map "+u.name,
			api.Advise("try again, with a longer %s", api.OptionTimeout), nil)
	}
	claim := context.AfterFunc(waiting, func() {
		u.value = nil // free the value, because the entry stays in the lane until it is reached
		then(api.MapState{}, cmp.Or(context.Cause(ctx), late()))
	})
	s.lanes.addJob(laneOf(mapLane, u.name), size, func(*lane) {
		defer cancel()
		if claim() {
			state, err := u.await(waiting)
			then(state, cmp.Or(context.Cause(ctx), err))
		}
	})
}

func (u *mapUse) await(ctx context.Context) (api.MapState, error) {
	if u.mustSync {
		return u.AwaitSync(ctx)
	}
	state, err := u.AwaitStart(ctx, u.timeout)
	if err != nil || state.Sync != api.SyncBehind {
		return state, err
	}
	findsNothing := u.kind == frame.TypeMapGet && u.Get(u.key) == nil || u.kind == frame.TypeMapList && u.IsEmpty()
	if findsNothing && u.IsBehind() {
		why := state.Warning + ". It has no such entry, but other copies may"
		return state, api.Explain(api.CodeTimeout, "", why, api.Advise("try again with %s, and see %s", api.OptionWait, api.Command("doctor")), nil)
	}
	return state, nil
}

func (s *session) callMap(f *frame.FromClient) error {
	u, err := s.checkMapUse(f)
	if err != nil {
		return err
	}
	c, err := s.openCall(f.Ref, f.Type, len(u.value))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	c.cancel = func() {
		cancel(api.NewFault(api.CodeCanceled, "", "the call was canceled, and the map is unchanged", nil))
	}
	s.awaitMap(ctx, u, len(u.key), func(state api.MapState, err error) {
		defer cancel(nil)
		result := frame.FromAgent{Type: frame.TypeResult, Ref: c.ref, Sync: state.Sync, Warning: state.Warning}
		if err == nil && u.kind == frame.TypeMapGet {
			c.finishGet(u, result)
			return
		}
		if err == nil {
			err = u.write()
		}
		if err != nil {
			result = frame.FromAgent{Type: frame.TypeFault, Error: s.fault(err, false)}
		}
		c.finish(result)
	})
	return nil
}

func (u *mapUse) write() error {
	switch {
	case u.kind == frame.TypeMapDelete:
		return u.Delete(u.key)
	case u.isDefault:
		return u.SetDefault(u.key, u.value)
	}
	return u.Set(u.key, u.value)
}

// finishGet completes the call with the key's value. It does not hold the value while it waits for the client to
// read.
func (c *clientCall) finishGet(u *mapUse, result frame.FromAgent) {
	s := c.session
	defer s.work.done()
	s.calls.remove(c)
	for s.awaitValueSpace(s.ctx) == nil {
		value := u.Get(u.key)
		if tooLarge := s.checkValue(u.key, value); tooLarge != nil {
			s.send(frame.FromAgent{Type: frame.TypeFault, Ref: result.Ref, Error: tooLarge})
			return
		}
		result.Found = value != nil
		if s.offerValue(s.ctx, &result, value) {
			return
		}
	}
}

func (s *session) checkValue(key string, value []byte) *api.Fault {
	if len(value) <= api.MaxMessage {
		return nil
	}
	why := fmt.Sprintf("the value of %.80q is %d bytes, and an agent returns at most %d; split it across several keys", key, len(value), api.MaxMessage)
	return s.fault(api.NewFault(api.CodeTooLarge, "", why, nil), false)
}

// awaitValueSpace waits until offerValue is likely to succeed.
func (s *session) awaitValueSpace(ctx context.Context) error {
	if err := s.out.lockWhenSpace(ctx, messageBacklog); err != nil {
		return err
	}
	s.out.unlock()
	return ctx.Err()
}

// offerValue queues f with value, which may be nil. It returns false if the client has too much unread output.
func (s *session) offerValue(ctx context.Context, f *frame.FromAgent, value []byte) bool {
	if !s.out.lockIfSpace(messageBacklog) {
		return false
	}
	if s.needsReservation(value) {
		s.out.unlock()
		return s.offerLargeValue(ctx, f, value)
	}
	s.out.buf = f.AppendValue(s.out.buf, value, s.raw)
	s.out.unlockAndFlushSoon()
	return true
}
