package main

import (
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// A packet is an IPv4 packet behind a struct virtio_net_hdr, as a TUN device exchanges it.
//
// The devices offload segmentation, so one TCP packet stands for up to 64 KiB of segments.
// That is what makes the emulator cheap: 500 Mbit/s are a thousand packets a second.
type packet []byte

const (
	vnetHeader = 10
	maxPacket  = vnetHeader + 1<<16

	tcpFIN, tcpPSH = 0x01, 0x08
)

func (p packet) isIPv4() bool { return len(p) >= vnetHeader+20 && p[vnetHeader]>>4 == 4 }

// source and destination return the last byte of an address.
func (p packet) source() byte      { return p[vnetHeader+sourceAt+3] }
func (p packet) destination() byte { return p[vnetHeader+destinationAt+3] }

func (p packet) ipHeader() int { return int(p[vnetHeader]&0x0f) * 4 }

// layout returns the bytes of the headers that each segment repeats, and of a full segment's payload.
// A packet that is not to be segmented is one segment without headers.
func (p packet) layout() (headers, payload int) {
	if p[1] != unix.VIRTIO_NET_HDR_GSO_TCPV4 {
		return 0, len(p) - vnetHeader
	}
	tcpHeader := int(p[vnetHeader+p.ipHeader()+12]>>4) * 4
	return p.ipHeader() + tcpHeader, int(binary.NativeEndian.Uint16(p[4:]))
}

// appendPart appends to dst a packet that has only the bytes from..to of p's payload.
func (p packet) appendPart(dst []byte, from, to int) packet {
	headers, segment := p.layout()
	payload := p[vnetHeader+headers:]
	if from == 0 && to == len(payload) {
		return append(dst, p...)
	}
	part := append(append(dst, p[:vnetHeader+headers]...), payload[from:to]...)
	if to-from <= segment {
		part[1] = unix.VIRTIO_NET_HDR_GSO_NONE
	}

	ip := part[vnetHeader:][:p.ipHeader()]
	binary.BigEndian.PutUint16(ip[2:], uint16(headers+to-from))
	binary.BigEndian.PutUint16(ip[10:], 0)
	binary.BigEndian.PutUint16(ip[10:], checksum(ip))

	// TCP's checksum is offloaded too, and the receiving kernel does not verify it.
	tcp := part[vnetHeader+len(ip):]
	binary.BigEndian.PutUint32(tcp[4:], binary.BigEndian.Uint32(tcp[4:])+uint32(from))
	if to < len(payload) {
		tcp[13] &^= tcpFIN | tcpPSH
	}
	return part
}

// checksum is the Internet checksum of an even number of bytes.
func checksum(b []byte) uint16 {
	var sum uint32
	for i := 0; i < len(b); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(b[i:]))
	}
	for sum > 0xffff {
		sum = sum&0xffff + sum>>16
	}
	return ^uint16(sum)
}
