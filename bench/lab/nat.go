package main

import (
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// The offsets of the addresses in an IPv4 header.
const (
	sourceAt      = 12
	destinationAt = 16
)

// passesNAT reports whether a router lets p in: TCP, except the first packet of a connection.
func (p packet) passesNAT() bool {
	const syn, ack = 0x02, 0x10
	ip := p[vnetHeader:]
	return ip[9] == unix.IPPROTO_TCP && ip[p.ipHeader()+13]&(syn|ack) != syn
}

// translate replaces the last byte of the address at that offset, and corrects the checksums.
func (p packet) translate(at int, last byte) {
	ip := p[vnetHeader:]
	old := ip[at+3]
	ip[at+3] = last
	adjust(ip[10:], old, last)
	if p[0]&unix.VIRTIO_NET_HDR_F_NEEDS_CSUM != 0 {
		return // offloaded, and the receiving kernel does not verify it
	}
	firstFragment := binary.BigEndian.Uint16(ip[6:])&0x1fff == 0
	transport := ip[p.ipHeader():]
	switch {
	case ip[9] == unix.IPPROTO_TCP:
		adjust(transport[16:], old, last)
	case ip[9] == unix.IPPROTO_UDP && firstFragment:
		clear(transport[6:8]) // UDP's checksum is optional
	}
}

// adjust updates an Internet checksum after the low byte of a word has changed (RFC 1624).
func adjust(field []byte, old, now byte) {
	sum := uint32(^binary.BigEndian.Uint16(field)) + uint32(^uint16(old)) + uint32(now)
	for sum > 0xffff {
		sum = sum&0xffff + sum>>16
	}
	binary.BigEndian.PutUint16(field, ^uint16(sum))
}
