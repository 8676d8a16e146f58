package main

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const testHeaders, testSegment = 40, 1000

// segments returns a TCP packet of n segments. Each byte of the payload is the number of its segment.
func segments(n int) packet {
	p := make(packet, vnetHeader+testHeaders)
	p[1] = unix.VIRTIO_NET_HDR_GSO_TCPV4
	binary.NativeEndian.PutUint16(p[4:], testSegment)
	ip := p[vnetHeader:]
	ip[0], ip[20+12] = 0x45, 5<<4
	binary.BigEndian.PutUint16(ip[2:], uint16(testHeaders+n*testSegment))
	binary.BigEndian.PutUint16(ip[10:], checksum(ip[:20]))
	for i := range n {
		p = append(p, bytes.Repeat([]byte{byte(i)}, testSegment)...)
	}
	return p
}

// arrivals checks the packets that are due at now, and returns their number of segments.
func arrivals(t *testing.T, w *wire, now time.Time) (n int) {
	w.deliver(now, 0, func(p packet) {
		ip := p[vnetHeader:]
		if checksum(ip[:20]) != 0 || int(binary.BigEndian.Uint16(ip[2:])) != len(ip) {
			t.Fatalf("a wrong IP header: %x", ip[:20])
		}
		sequence := int(binary.BigEndian.Uint32(ip[20+4:]))
		for i, b := range ip[testHeaders:] {
			if int(b) != (sequence+i)/testSegment {
				t.Fatalf("byte %d of the connection is from segment %d", sequence+i, b)
			}
		}
		n += (len(ip) - testHeaders) / testSegment
	})
	return n
}

func TestWireDelaysAndDrops(t *testing.T) {
	// A segment takes 10 ms, so one is transmitted and five wait in the buffer.
	w := &wire{link: link{rtt: 200 * time.Millisecond, mbit: 0.832, buffer: 55 * time.Millisecond}, random: rand.New(rand.NewPCG(1, 1))}
	start := time.Now()
	w.send(segments(20), start)
	for _, step := range []struct{ ms, want int }{{109, 0}, {111, 1}, {131, 2}, {1000, 3}} {
		if got := arrivals(t, w, start.Add(time.Duration(step.ms)*time.Millisecond)); got != step.want {
			t.Errorf("%d more segments after %d ms, want %d", got, step.ms, step.want)
		}
	}
	if got, want := w.offered.Load(), int64(20*(testHeaders+testSegment)); got != want {
		t.Errorf("%d bytes were counted, want %d", got, want)
	}
}

func TestWireLosesSingleSegments(t *testing.T) {
	w := &wire{link: link{mbit: 500, buffer: time.Hour, loss: 10}, random: rand.New(rand.NewPCG(1, 1))}
	start := time.Now()
	for range 100 {
		w.send(segments(50), start)
	}
	if packets := len(w.queue); packets > 700 {
		t.Errorf("%d packets for about 500 losses", packets)
	}
	if got := arrivals(t, w, start.Add(time.Hour)); got < 4400 || got > 4600 {
		t.Errorf("%d of 5000 segments arrived, want about 4500", got)
	}
}
