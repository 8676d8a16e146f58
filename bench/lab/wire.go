package main

import (
	"math/rand/v2"
	"sync/atomic"
	"time"
)

// A wire is one direction of a link: random loss, a drop-tail buffer, a transmitter and a delay.
// Each segment is lost, dropped and timed on its own. Neighbours that survive stay in one packet.
type wire struct {
	link    link
	random  *rand.Rand
	offered atomic.Int64 // bytes with headers, lost and dropped ones included

	idleAt time.Time  // when the transmitter has sent all that it has accepted
	queue  []inFlight // in the order of arrival
	spare  [][]byte   // buffers of maxPacket bytes
}

type inFlight struct {
	packet packet
	due    time.Time
}

const (
	burst       = time.Millisecond // segments that arrive as one packet take no longer to transmit
	smallPacket = 2 << 10          // does not get a buffer of maxPacket bytes
)

// send puts a copy of p on the wire.
func (w *wire) send(p packet, now time.Time) {
	if w.idleAt.Before(now) {
		w.idleAt = now
	}
	headers, segment := p.layout()
	size := len(p) - vnetHeader - headers
	longest := w.link.bytesIn(burst)

	from := 0 // the payload from here on is transmitted, and not yet queued
	for at := 0; at < size; at += segment {
		end := min(at+segment, size)
		w.offered.Add(int64(headers + end - at))
		if w.idleAt.Sub(now) > w.link.buffer || w.random.Float64()*100 < w.link.loss {
			w.enqueue(p, from, at)
			from = end
			continue
		}
		w.idleAt = w.idleAt.Add(w.link.timeFor(headers + end - at))
		if end-from >= longest {
			w.enqueue(p, from, end)
			from = end
		}
	}
	w.enqueue(p, from, size)
}

// enqueue queues a part of p that the transmitter ends at idleAt.
func (w *wire) enqueue(p packet, from, to int) {
	if from == to {
		return
	}
	var buffer []byte
	if to-from > smallPacket {
		buffer = w.takeBuffer()
	}
	w.queue = append(w.queue, inFlight{p.appendPart(buffer, from, to), w.idleAt.Add(w.link.rtt / 2)})
}

func (w *wire) takeBuffer() []byte {
	if len(w.spare) == 0 {
		return make([]byte, 0, maxPacket)
	}
	buffer := w.spare[len(w.spare)-1]
	w.spare = w.spare[:len(w.spare)-1]
	return buffer
}

// deliver passes the packets that are due to receive, which must not keep them.
// It returns the time until the next one is due, and at most limit.
func (w *wire) deliver(now time.Time, limit time.Duration, receive func(packet)) time.Duration {
	for len(w.queue) > 0 {
		next := w.queue[0]
		if next.due.After(now) {
			return min(next.due.Sub(now), limit)
		}
		w.queue = w.queue[1:]
		receive(next.packet)
		if cap(next.packet) == maxPacket {
			w.spare = append(w.spare, next.packet[:0])
		}
	}
	return limit
}
