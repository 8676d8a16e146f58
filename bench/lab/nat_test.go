package main

import "testing"

func TestTranslateKeepsTheChecksum(t *testing.T) {
	p := segments(1)
	for last := range 256 {
		p.translate(destinationAt, byte(last))
		if p.destination() != byte(last) || checksum(p[vnetHeader:][:20]) != 0 {
			t.Fatalf("a wrong IP header for the address %d: %x", last, p[vnetHeader:][:20])
		}
	}
}
