package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A query asks a member about its cluster without joining it. It has two uses:
//   - Before a node rejoins at an address that it only remembers, it checks that its own cluster answers there (foreign.go).
//   - After a node has joined, it learns which nodes are down (departed.go).

// queryResult is a member's answer to a query.
type queryResult struct {
	member   string
	view     wire.View // empty from an earlier release
	departed []wire.Departed
}

// query asks the member at addr.
func (j *joiner) query(ctx context.Context, addr netip.AddrPort, wantDeparted bool) (*queryResult, error) {
	n := j.node
	conn, _, err := n.dialer.openControl(ctx, nil, addr, func() {})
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
		return nil, fmt.Errorf("responded, but not as a Parley node: %w", err)
	}
	result := &queryResult{member: checked.Member}
	view, err := readFrame(conn, wire.FrameView, wire.ParseView)
	if mlnet.HungUp(err) && ended(ctx) == nil {
		return result, nil
	}
	result.view = view
	for err == nil && len(result.departed) < min(int(view.Departed), 2*n.settings.MaxMembers) {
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
		return value, errors.New("responded, but not as a Parley node")
	}
	return parse(body)
}

// answerQuery writes the frames that follow FrameChecked.
func (j *joiner) answerQuery(conn *control.Conn, q wire.Query) error {
	n := j.node
	isJoining := j.isJoining()
	view := wire.View{HasJoined: j.hasJoinedSeed() || isJoining, Seeds: pick(j.seedAddresses(), wire.MaxViewEntries)}
	for _, r := range n.records() {
		if r.Alive() && !r.Leaf && len(view.Members) < wire.MaxViewEntries {
			view.Members = append(view.Members, wire.ViewMember{Instance: wire.Instance{Name: r.Name, ID: r.Instance}, Addr: r.Addr})
		}
	}
	n.mu.RLock()
	view.KnowsAsker = j.knowsLocked(q.Asker) && !(isJoining && len(j.formerPeers) > 0) // noticeMove may yet forget it
	isMoving := j.mayBeMovingToLocked(q.Asker)
	n.mu.RUnlock()
	var departed []wire.Departed
	if q.WantDeparted && !isMoving {
		departed = j.departedNodes()
	}
	view.Departed = uint32(len(departed))
	defer time.AfterFunc(n.timing.streamTimeout()*time.Duration(1+len(departed)/largeCluster), conn.Close).Stop()
	err := conn.Write(wire.FrameView, view.Append(nil))
	for i := 0; i < len(departed) && err == nil; i++ {
		err = conn.Write(wire.FrameDeparted, departed[i].Append(nil))
	}
	return err
}
