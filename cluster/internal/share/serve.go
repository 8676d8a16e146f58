package share

import (
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

const maxAccepted = 4096 // connections

// visit is a connection that a peer has dialed. Only its reader uses it.
type visit struct {
	*channel
	unfinished map[string]*unfinished // by state
	offer      *takenOffer            // while this node waits for the Tell that follows it
}

// unfinished is a batch of which more parts will come.
type unfinished struct {
	assembly
	state *Shared // nil if this node does not share it
}

// Serve serves a connection that a peer has dialed, until it ends.
func (s *Sharer) Serve(conn Conn) error {
	if !s.tasks.Enter() {
		return nil
	}
	defer s.tasks.Leave()
	defer s.accepted.Add(-1)
	if s.accepted.Add(1) > maxAccepted {
		return fmt.Errorf("%d connections for shared states are open", maxAccepted)
	}
	v := &visit{channel: &channel{Conn: conn, sharer: s}, unfinished: make(map[string]*unfinished)}
	defer v.end()
	conn.Control.Send(wire.FrameShare, nil)
	return v.run(s.ctx, v.handle)
}

func (v *visit) handle(kind byte, body []byte) error {
	switch kind {
	case wire.FramePart:
		return v.takePart(body)
	case wire.FrameChanges:
		return v.takeChanges(body)
	case wire.FrameAsk:
		ask, err := v.parseRequest(body)
		if err != nil {
			return err
		}
		v.answer(v.sharer.byName(ask.State), ask)
	case wire.FrameOffer:
		return v.takeOffer(body)
	case wire.FrameTell:
		return v.takeOffered(body)
	}
	return nil
}

func (v *visit) end() {
	for state := range v.unfinished {
		v.forget(state)
	}
	if v.offer != nil {
		v.offer.endFetch()
	}
}

func (v *visit) takePart(body []byte) error {
	part, err := wire.ParsePart(body)
	if err != nil {
		return err
	}
	return v.takeIfAllowed(part.State, func() error {
		if part.More {
			return v.keepPart(part)
		}
		if u := v.unfinished[part.State]; u != nil {
			part.Bytes = v.sharer.complete(&u.assembly, part.Bytes)
			defer v.forget(part.State)
		}
		b, err := wire.ParseBatch(part.State, part.Bytes)
		if err == nil {
			v.takeBatch(b)
		}
		return err
	})
}

func (v *visit) keepPart(part wire.Part) error {
	u := v.unfinished[part.State]
	if u == nil {
		u = &unfinished{state: v.sharer.byName(part.State)}
		v.unfinished[part.State] = u
		if u.state != nil {
			u.state.inbox.noteArriving(1)
		}
	}
	return v.sharer.keep(&u.assembly, part.Bytes)
}

// forget ends a state's unfinished batch.
func (v *visit) forget(state string) {
	u := v.unfinished[state]
	delete(v.unfinished, state)
	v.sharer.discard(&u.assembly)
	if u.state != nil {
		u.state.inbox.noteArriving(-1)
	}
}

// takeChanges takes the changes of an earlier release, which have no numbers.
func (v *visit) takeChanges(body []byte) error {
	changes, err := wire.ParseChanges(body)
	if err != nil {
		return err
	}
	return v.takeIfAllowed(changes.State, func() error {
		b := wire.Batch{State: changes.State, Origin: changes.Origin, Span: changes.Span}
		for change := range changes.All() {
			if len(b.Changes) == wire.MaxChanges {
				v.takeBatch(b)
				b.Changes = nil
			}
			b.Changes = append(b.Changes, change)
		}
		v.takeBatch(b)
		return nil
	})
}

// takeIfAllowed calls take if the peer may write a state, and answers the frame.
func (v *visit) takeIfAllowed(state string, take func() error) error {
	s := v.sharer
	err := v.checkWriter(s.ctx, state)
	if errors.Is(err, errNoWriteLine) {
		s.count(&s.stats.Rejected, 1)
		s.log.Warn(`rejected a change of a shared state: the policy has no "write" line for the peer`, "state", state, "peer", v.Peer)
		return v.sayTaken(0)
	}
	if err != nil {
		return err
	}
	if err := take(); err != nil {
		return err
	}
	return v.sayTaken(1)
}

func (v *visit) sayTaken(taken byte) error {
	if !v.Control.Send(wire.FrameTaken, []byte{taken}) {
		return errors.New("it does not read its answers")
	}
	return nil
}

// takeBatch gives changes to their state, and passes them on. A node passes on also what it does not share.
func (v *visit) takeBatch(b wire.Batch) {
	sh := v.sharer.byName(b.State)
	if IsReserved(b.State) {
		// The merge comes first, since anybody may send it, and a revocation changes the tree.
		if sh != nil && sh.mergeBatch(b, v.Peer) {
			v.sharer.spreader.forward(sh, b)
		}
		return
	}
	v.sharer.spreader.forward(sh, b)
	if sh != nil {
		sh.receive(b, v.Peer)
	}
}
