package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A query asks a member about its cluster without joining it. It has two uses:
//   - Before a node rejoins at an address that it only remembers, it checks that its own cluster answers there.
//   - After a node has joined, it learns which members are down, because gossip carries only live ones.

// queryResult is a member's answer to a query.
type queryResult struct {
	member   string
	view     *wire.View // nil from an earlier release
	departed []wire.Departed
}

// query asks the member at addr.
func (j *joiner) query(ctx context.Context, addr netip.AddrPort, wantDeparted bool) (*queryResult, error) {
	n := j.node
	conn, _, err := n.dialer.openControl(ctx, addr, func() {})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, conn.Close)()
	request := wire.Query{Asker: n.name, WantDeparted: wantDeparted}.Append(nil)
	body, err := n.dialer.greet(ctx, conn, addr, wire.FrameCheck, request, wire.FrameChecked)
	if err != nil {
		return nil, err
	}
	checked, err := wire.ParseChecked(body)
	if err != nil {
		return nil, fmt.Errorf("answered, but not as a node: %w", err)
	}
	result := &queryResult{member: checked.Member}
	view, err := readFrame(conn, wire.FrameView, wire.ParseView)
	if mlnet.HungUp(err) && ended(ctx) == nil {
		return result, nil
	}
	result.view = &view
	for err == nil && len(result.departed) < min(int(view.Departed), n.settings.MaxMembers) {
		var d wire.Departed
		d, err = readFrame(conn, wire.FrameDeparted, wire.ParseDeparted)
		result.departed = append(result.departed, d)
		mlnet.Prolong(ctx, n.settings.profile.answer)
	}
	return result, err
}

// maxQueryFrame bounds the memory of an answer. A record and a certificate are much smaller.
const maxQueryFrame = 16 << 10

func readFrame[T any](conn *control.Conn, kind byte, parse func([]byte) (T, error)) (value T, err error) {
	got, body, err := conn.Read()
	if err != nil {
		return value, err
	}
	if got != kind || len(body) > maxQueryFrame {
		return value, errors.New("answered, but not as a node")
	}
	return parse(body)
}

// answerQuery writes the frames that follow FrameChecked.
func (j *joiner) answerQuery(conn *control.Conn, q wire.Query) error {
	n := j.node
	var departed []*roster.Record
	n.mu.RLock()
	isMoving := j.mayBeMovingToLocked(q.Asker)
	n.mu.RUnlock()
	if q.WantDeparted && !isMoving {
		j.listExpectedAsFailed() // the asker relies on this node's list, even if this node has only just started
		departed = slices.DeleteFunc(n.collect(n.table.Listed), func(r *roster.Record) bool { return r.Alive() || r.CertificateErr != nil })
	}
	n.mu.RLock()
	view := wire.View{Oldest: j.oldestMemberLocked().Name, KnowsAsker: j.knowsLocked(q.Asker), Departed: uint32(len(departed))}
	n.mu.RUnlock()
	view.HasSeed = j.hasWorkingSeed()
	defer time.AfterFunc(n.timing.streamTimeout()*time.Duration(1+len(departed)/largeCluster), conn.Close).Stop()
	err := conn.Write(wire.FrameView, view.Append(nil))
	for _, r := range departed {
		if err != nil {
			break
		}
		d := wire.Departed{Left: r.Status == roster.Left, Age: time.Since(r.Since), Addr: r.FirstAddr, Record: r.Raw, Certificate: j.certificateOf(r)}
		err = conn.Write(wire.FrameDeparted, d.Append(nil))
	}
	return err
}

// catchUpAt learns the departed members from the member at addr. It does so once in the life of a node. A leaf gets
// them from its homes, and an observer does without. If the member is slow, the query continues in the background.
func (j *joiner) catchUpAt(ctx context.Context, addr netip.AddrPort) {
	n := j.node
	if n.settings.Observer || n.isLeaf() || j.caughtUp.Swap(true) {
		return
	}
	done := make(chan struct{})
	n.spawn(func() {
		defer close(done)
		j.learnDeparted(addr)
	})
	select {
	case <-done:
	case <-time.After(max(n.settings.profile.joinGrace, 6*mlnet.RoundTripOf(ctx))):
	case <-ctx.Done():
	}
}

func (j *joiner) learnDeparted(addr netip.AddrPort) {
	n := j.node
	ctx, cancel := mlnet.WithinTrips(n.ctx, n.timing.scaled(n.settings.profile.dial), exchangeTrips)
	defer cancel()
	result, err := j.query(ctx, addr, true)
	if errors.Is(err, ErrHungUp) { // as the first releases do
		result, err = &queryResult{}, nil
	}
	if err != nil {
		j.caughtUp.Store(false)
		n.log.Debug("cannot learn the departed members; retrying", "addr", addr.String(), "err", err)
		return
	}
	var records []*roster.Record
	for _, d := range result.departed {
		if r := j.parseDeparted(d); r != nil {
			records = append(records, r)
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if j.oldestMemberLocked().Key != n.key {
		// The cluster ran while this node was down, so its list is the newer one.
		j.stopExpectingLocked()
	}
	for _, r := range records {
		j.listDepartedLocked(r)
	}
}

// catchUpRate limits the retries of catchUpAt, which keep failing on a node that reaches its peers only through relays.
var catchUpRate = pace.Rate{Every: 10 * time.Minute, Burst: 4}

// catchUpAtAnyMember is catchUpAt for a node that others have joined, or whose first query failed.
func (j *joiner) catchUpAtAnyMember(ctx context.Context) {
	n := j.node
	if j.caughtUp.Load() || n.isLeaf() {
		return
	}
	members := slices.DeleteFunc(n.live(), func(r *roster.Record) bool { return r.Leaf || r.Key == n.key })
	if len(members) > 0 && n.limiter.Allow("catch up", catchUpRate) {
		j.catchUpAt(ctx, n.dialer.Addr(members[rand.IntN(len(members))]))
	}
}
