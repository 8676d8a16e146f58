package flow

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"pgregory.net/rapid"
)

// frameOf returns the frame that carries a chunk.
func frameOf(c *Chunk) *wirefmt.StreamFrame {
	return &wirefmt.StreamFrame{Offset: c.Offset, Sum: c.Sum, Fin: c.Fin, Data: bytes.Clone(c.data())}
}

// flows models both ends of one direction of a stream. The network between them loses, duplicates, delays and
// reorders both frames and answers.
type flows struct {
	out Out
	in  In

	unacked    []*Chunk               // frames without an answer, which are resent
	frames     []*Chunk               // in transit
	answers    []flowAnswer           // in transit
	credits    []wirefmt.StreamCredit // window updates in transit
	sent       [][]byte               // messages written but not yet read
	midMessage bool                   // sent[0] is being read
	taken      uint64
	messages   uint64
	seed       byte
}

type flowAnswer struct {
	c      *Chunk
	state  wirefmt.StreamState
	credit wirefmt.StreamCredit
}

const (
	flowMaxMessage  = 300 // bytes
	flowMaxInFlight = 4   // frames
)

func newFlows(window, peerWindow, frame int) *flows {
	m := &flows{out: Out{Window: window, Frame: frame, MaxInFlight: flowMaxInFlight}, in: In{Window: peerWindow, MaxMessage: flowMaxMessage, MaxEarly: flowMaxInFlight}}
	m.out.Credit = m.in.TakeWindowUpdate()
	return m
}

func (m *flows) write(t *rapid.T, n int) {
	if m.out.Fin || m.out.Credit.Stopped || !m.out.Fits(n) {
		return
	}
	msg := make([]byte, n)
	for i := range msg {
		m.seed = m.seed*5 + 7
		msg[i] = m.seed
	}
	m.out.Write(msg)
	m.sent = append(m.sent, msg)
}

func (m *flows) sendNext() {
	if c := m.out.Next(); c != nil {
		m.unacked = append(m.unacked, c)
		m.frames = append(m.frames, c)
	}
}

// shrink returns both ends to the initial window, as a stream does when nothing is in flight.
func (m *flows) shrink(window int) {
	if len(m.unacked)+len(m.frames)+len(m.answers)+len(m.credits) == 0 {
		m.in.Shrink(window, m.out.GiveUpCredit(window))
	}
}

// resend retransmits an unacknowledged frame.
func (m *flows) resend(i int) {
	if len(m.unacked) > 0 {
		m.frames = append(m.frames, m.unacked[i%len(m.unacked)])
	}
}

// arrive delivers one of the frames in transit. If again is set, the frame stays in transit as a duplicate.
func (m *flows) arrive(t *rapid.T, i int, again, owned bool) {
	if len(m.frames) == 0 {
		return
	}
	i %= len(m.frames)
	c := m.frames[i]
	if !again {
		m.frames = append(m.frames[:i:i], m.frames[i+1:]...)
	}
	state, err := m.in.Accept(frameOf(c), owned)
	if err != nil {
		t.Fatalf("a valid frame was refused: %v", err)
	}
	if state != wirefmt.StreamTaken {
		t.Fatalf("a valid frame got state %v with %d early frames, want StreamTaken", state, len(m.in.early))
	}
	m.answers = append(m.answers, flowAnswer{c, state, m.in.AckCredit()})
}

func (m *flows) lose(i int) {
	if len(m.frames) > 0 {
		i %= len(m.frames)
		m.frames = append(m.frames[:i:i], m.frames[i+1:]...)
	}
}

func (m *flows) answer(t *rapid.T, i int, lost bool) {
	if len(m.answers) == 0 {
		return
	}
	i %= len(m.answers)
	a := m.answers[i]
	m.answers = append(m.answers[:i:i], m.answers[i+1:]...)
	if lost {
		return
	}
	if err := m.out.ApplyCredit(a.credit); err != nil {
		t.Fatal(err)
	}
	if a.state != wirefmt.StreamTaken {
		return
	}
	for i, c := range m.unacked {
		if c == a.c {
			m.unacked = append(m.unacked[:i:i], m.unacked[i+1:]...)
			m.out.Arrived(c)
			break
		}
	}
}

// updateWindow sends a window update if one is due, and delivers the oldest. Updates are never lost, because a stream
// repeats them.
func (m *flows) updateWindow(t *rapid.T) {
	if m.in.NeedsWindowUpdate() {
		m.credits = append(m.credits, m.in.TakeWindowUpdate())
	}
	if len(m.credits) > 0 {
		if err := m.out.ApplyCredit(m.credits[0]); err != nil {
			t.Fatal(err)
		}
		m.credits = m.credits[1:]
	}
}

// grow enlarges the receiver's window, which happens only when the sender asks for it.
func (m *flows) grow(bytes int) {
	m.out.AllowGrowth()
	m.in.Window += bytes
}

func (m *flows) recv(t *rapid.T) {
	if m.in.Stopped || m.midMessage {
		return
	}
	msg, err := m.in.Recv()
	switch {
	case err == io.EOF:
		m.checkEOF(t)
	case err != nil:
		t.Fatal(err)
	case msg == nil:
	case len(m.sent) == 0 || !bytes.Equal(msg, m.sent[0]):
		t.Fatalf("received %x, sent %x", msg, m.sent)
	default:
		m.sent = m.sent[1:]
		m.taken += uint64(len(msg))
		m.messages++
	}
}

func (m *flows) read(t *rapid.T, n int) {
	if m.in.Stopped {
		return
	}
	p := make([]byte, n)
	k, err := m.in.Read(p)
	if err != nil && err != io.EOF {
		t.Fatal(err)
	}
	m.taken += uint64(k)
	for p = p[:k]; len(p) > 0 || m.messages < m.in.messages; m.messages++ {
		if len(m.sent) == 0 {
			t.Fatalf("%x was never sent", p)
		}
		k := min(len(p), len(m.sent[0]))
		if !bytes.Equal(p[:k], m.sent[0][:k]) {
			t.Fatalf("read %x, sent %x", p[:k], m.sent[0])
		}
		p, m.sent[0] = p[k:], m.sent[0][k:]
		if m.messages == m.in.messages {
			break
		}
		if len(m.sent[0]) > 0 {
			t.Fatalf("Read skipped %x", m.sent[0])
		}
		m.sent = m.sent[1:]
	}
	m.midMessage = m.in.inBody
	if err == io.EOF {
		m.checkEOF(t)
	}
}

func (m *flows) checkEOF(t *rapid.T) {
	if len(m.sent) > 0 {
		t.Fatalf("got EOF before %x", m.sent)
	}
	if !m.out.Fin {
		t.Fatal("got EOF although the sender has not finished")
	}
}

func (m *flows) check(t *rapid.T) {
	kept := 0
	for _, c := range m.unacked {
		kept += c.Size()
	}
	for _, c := range m.out.Chunks {
		kept += c.Size()
	}
	if kept != m.out.Kept || len(m.unacked) != len(m.out.InFlight) {
		t.Fatalf("the sender keeps %d bytes with %d frames in flight, but counts %d and %d", kept, len(m.unacked), m.out.Kept, len(m.out.InFlight))
	}
	if most := max(m.out.Window, flowMaxMessage+lengthSize); kept > most {
		t.Fatalf("the sender keeps %d bytes, want at most %d", kept, most)
	}
	if n := m.in.Waiting(); n > m.in.Extent() || len(m.in.early) > flowMaxInFlight {
		t.Fatalf("the receiver keeps %d bytes with a window of %d and %d early frames, which exceeds its limits", n, m.in.Window, len(m.in.early))
	}
	if len(m.in.Part) > 0 && !m.in.Reserved {
		t.Fatalf("the receiver buffers %d bytes without a reservation", len(m.in.Part))
	}
	if c := m.out.Credit; c.Consumed > m.in.consumed || c.Bytes > m.taken || c.Messages > m.in.messages {
		t.Fatalf("the sender's credit %+v is ahead of the %d bytes read", c, m.taken)
	}
	if m.out.sent > m.out.Credit.Limit {
		t.Fatalf("%d bytes were sent with a credit of %d", m.out.sent, m.out.Credit.Limit)
	}
	if m.out.Consumed() && (m.in.consumed != m.out.written || !m.in.endKnown) {
		t.Fatalf("the sender reports all bytes consumed, but only %d of %d are", m.in.consumed, m.out.written)
	}
}

// finish stops the faults, and lets the receiver read everything.
func (m *flows) finish(t *rapid.T, whole bool) {
	for round := 0; !m.out.Consumed() || !m.in.AllRead(); round++ {
		if round > 10000 {
			t.Fatalf("the stream never finishes: %d frames unacknowledged, credit %+v, %d written, %d sent, %d arrived, %d consumed", len(m.unacked), m.out.Credit, m.out.written, m.out.sent, m.in.next, m.in.consumed)
		}
		m.sendNext()
		for i := range m.unacked {
			m.resend(i)
		}
		for len(m.frames) > 0 {
			m.arrive(t, 0, false, true)
		}
		for len(m.answers) > 0 {
			m.answer(t, 0, false)
		}
		if whole && !m.midMessage {
			m.recv(t)
			m.in.Reserved = m.in.Reserved || m.in.ExtraNeeded() > 0
		} else {
			m.read(t, 64)
		}
		m.updateWindow(t)
		m.check(t)
	}
	if _, err := m.in.Recv(); err != io.EOF {
		t.Fatalf("after everything was read: got %v, want io.EOF", err)
	}
	if m.out.Credit.Bytes != m.taken || m.out.Credit.Messages != m.in.messages || !m.out.Finished() || !m.in.Finished() {
		t.Fatalf("at the end the sender has credit %+v, want %d messages and %d bytes", m.out.Credit, m.in.messages, m.taken)
	}
}

// Whatever the network does, the receiver reads exactly what was written, in order, and neither end keeps more than
// its window. Once the faults stop, everything is read and the sender knows it.
func TestFlowDeliversInOrderDespiteFaults(t *testing.T) {
	property.Check(t, 100, func(t *rapid.T) {
		frame := rapid.IntRange(1, 60).Draw(t, "frame")
		peerWindow := rapid.IntRange(4*frame, 400).Draw(t, "peer's window")
		m := newFlows(rapid.IntRange(1, 400).Draw(t, "window"), peerWindow, frame)
		index := rapid.IntRange(0, 1000)
		truth := rapid.Bool()
		t.Repeat(map[string]func(*rapid.T){
			"write":       func(t *rapid.T) { m.write(t, rapid.IntRange(0, flowMaxMessage).Draw(t, "size")) },
			"write small": func(t *rapid.T) { m.write(t, rapid.IntRange(0, 3).Draw(t, "size")) },
			"cut":         func(*rapid.T) { m.sendNext() },
			"batch":       func(t *rapid.T) { m.out.Batch = rapid.IntRange(0, 2*frame).Draw(t, "size") },
			"grow":        func(t *rapid.T) { m.grow(rapid.IntRange(0, 50).Draw(t, "bytes")) },
			"give up":     func(t *rapid.T) { m.shrink(peerWindow) },
			"resend":      func(t *rapid.T) { m.resend(index.Draw(t, "i")) },
			"arrive":      func(t *rapid.T) { m.arrive(t, index.Draw(t, "i"), truth.Draw(t, "again"), truth.Draw(t, "owned")) },
			"lose":        func(t *rapid.T) { m.lose(index.Draw(t, "i")) },
			"answer":      func(t *rapid.T) { m.answer(t, index.Draw(t, "i"), truth.Draw(t, "lost")) },
			"tell":        func(t *rapid.T) { m.updateWindow(t) },
			"recv":        func(t *rapid.T) { m.recv(t) },
			"room":        func(*rapid.T) { m.in.Reserved = m.in.Reserved || m.in.ExtraNeeded() > 0 },
			"read":        func(t *rapid.T) { m.read(t, rapid.IntRange(1, 100).Draw(t, "size")) },
			"end": func(t *rapid.T) {
				if rapid.IntRange(0, 20).Draw(t, "now") == 0 {
					m.out.End()
				}
			},
			"": m.check,
		})
		m.out.End()
		m.finish(t, truth.Draw(t, "whole messages"))
	})
}

// When the receiver stops, the sender can still finish, and it knows whether everything was read.
func TestFlowsStop(t *testing.T) {
	property.Check(t, 100, func(t *rapid.T) {
		m := newFlows(400, 100, 20)
		for range rapid.IntRange(0, 10).Draw(t, "messages") {
			m.write(t, rapid.IntRange(0, 50).Draw(t, "size"))
			m.sendNext()
			if rapid.Bool().Draw(t, "arrive") {
				m.arrive(t, 0, false, false)
				m.answer(t, 0, false)
			}
			m.read(t, rapid.IntRange(1, 20).Draw(t, "read"))
		}
		m.in.Stop()
		m.out.End()
		written := m.out.written
		for round := 0; !m.out.Finished(); round++ {
			if round > 1000 {
				t.Fatalf("the sender never finishes: %+v", m.out)
			}
			m.updateWindow(t)
			m.sendNext()
			m.resend(round)
			m.arrive(t, 0, false, false)
			m.answer(t, 0, false)
		}
		if m.out.Consumed() != (m.in.consumed == written) {
			t.Errorf("%d bytes were written and %d consumed, but Consumed() = %v", written, m.in.consumed, m.out.Consumed())
		}
		if !m.in.Finished() || m.in.Waiting() != 0 {
			t.Errorf("the receiver has not finished: %+v", m.in)
		}
	})
}

func TestInRejectsInvalidFrames(t *testing.T) {
	frame := func(offset uint64, data string, fin bool) *wirefmt.StreamFrame {
		whole := "\x0512345\x0512345\x0512345" // the bytes of the stream
		sum := uint32(0)
		if end := offset + uint64(len(data)); end <= uint64(len(whole)) {
			sum = crc32.Checksum([]byte(whole[:end]), Castagnoli)
		}
		return &wirefmt.StreamFrame{Offset: offset, Data: []byte(data), Sum: sum, Fin: fin}
	}
	for name, row := range map[string]struct {
		frames []*wirefmt.StreamFrame
		want   error
	}{
		"altered":            {[]*wirefmt.StreamFrame{frame(0, "\x0512340", false)}, errChecksum},
		"altered early":      {[]*wirefmt.StreamFrame{frame(6, "\x0512340", false), frame(0, "\x0512345", false)}, errChecksum},
		"altered end":        {[]*wirefmt.StreamFrame{frame(0, "\x0512345", false), {Offset: 6, Fin: true, Sum: 1}}, errChecksum},
		"cut again":          {[]*wirefmt.StreamFrame{frame(0, "\x0512345", false), frame(3, "345\x05", false)}, errOverlap},
		"early cut again":    {[]*wirefmt.StreamFrame{frame(6, "\x0512", false), frame(6, "\x051", false)}, errOverlap},
		"early over early":   {[]*wirefmt.StreamFrame{frame(6, "\x0512", false), frame(7, "5", false)}, errOverlap},
		"over early":         {[]*wirefmt.StreamFrame{frame(6, "\x0512", false), frame(0, "\x0512345\x05", false)}, errOverlap},
		"two ends":           {[]*wirefmt.StreamFrame{frame(6, "", true), frame(12, "", true)}, errBadEnd},
		"end before the end": {[]*wirefmt.StreamFrame{frame(0, "\x0512345", false), frame(3, "", true)}, errBadEnd},
		"end before early":   {[]*wirefmt.StreamFrame{frame(6, "\x0512345", false), frame(6, "", true)}, errBadEnd},
		"data after the end": {[]*wirefmt.StreamFrame{frame(6, "", true), frame(6, "\x05", false)}, errBadEnd},
	} {
		t.Run(name, func(t *testing.T) {
			in := In{Window: 1000, MaxMessage: 10, MaxEarly: 10}
			var err error
			for i, f := range row.frames {
				if _, err = in.Accept(f, false); err != nil && i < len(row.frames)-1 {
					t.Fatalf("frame %d: %v", i, err)
				}
			}
			if !errors.Is(err, row.want) {
				t.Errorf("error is %v, want %v", err, row.want)
			}
		})
	}
	for name, row := range map[string]struct {
		bytes string
		want  error
	}{
		"too long":          {"\x0b12345678901", new(codec.LimitError)},
		"longer than long":  {"\xff\xff\xff\xff\x7f", new(codec.LimitError)},
		"not the shortest":  {"\x85\x00", errLength},
		"ends in a message": {"\x051234", errCutShort},
		"ends in a length":  {"\x85", errCutShort},
		"nothing":           {"", io.EOF},
	} {
		t.Run(name, func(t *testing.T) {
			for _, take := range []func(*In) error{
				func(in *In) error { _, err := in.Recv(); return err },
				func(in *In) error { _, err := in.Read(make([]byte, 100)); return err },
			} {
				in := In{Window: 1000, MaxMessage: 10, MaxEarly: 10}
				f := wirefmt.StreamFrame{Data: []byte(row.bytes), Fin: true, Sum: crc32.Checksum([]byte(row.bytes), Castagnoli)}
				if _, err := in.Accept(&f, false); err != nil {
					t.Fatal(err)
				}
				var err error
				for range 3 {
					if err = take(&in); err != nil {
						break
					}
				}
				if _, limit := row.want.(*codec.LimitError); limit && errors.As(err, new(*codec.LimitError)) {
					continue
				}
				if !errors.Is(err, row.want) {
					t.Errorf("error is %v, want %v", err, row.want)
				}
			}
		})
	}
}

// A peer that sends one byte per frame costs little more memory than the bytes.
func TestInflowSmallPieces(t *testing.T) {
	const n = 64 << 10
	in := In{Window: n, MaxMessage: n}
	data := make([]byte, n)
	rnd := rand.New(rand.NewPCG(1, 1))
	for i := range data {
		data[i] = byte(rnd.Uint32())
	}
	for i := range n {
		f := wirefmt.StreamFrame{Offset: uint64(i), Data: data[i : i+1], Sum: crc32.Checksum(data[:i+1], Castagnoli)}
		if s, err := in.Accept(&f, false); s != wirefmt.StreamTaken || err != nil {
			t.Fatal(fmt.Sprint("byte ", i, ": got"), s, err, "want StreamTaken")
		}
	}
	memory := 0
	for _, p := range in.pieces {
		memory += cap(p) + 24
	}
	if memory > n+n/16 || in.Waiting() != n {
		t.Errorf("%d bytes use %d of memory, want at most 1/16 more", n, memory)
	}
	f := wirefmt.StreamFrame{Offset: n, Data: []byte{0}, Sum: 0}
	if s, err := in.Accept(&f, false); s != wirefmt.StreamFull || err != nil {
		t.Errorf("beyond the window: got %v, %v; want StreamFull", s, err)
	}
}
