//go:build integration

package attack

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// This file builds raw gossip for the tests: memberlist's messages and the encryption that nodes wrap them in.

// The first byte of a memberlist message is its kind.
const (
	kindPing         = 0
	kindIndirectPing = 1
	kindSuspect      = 3
	kindAlive        = 4
	kindDead         = 5
	kindPushPull     = 6
	kindCompound     = 7
	kindUser         = 8
	kindCompress     = 9
	kindEncrypt      = 10
	kindLabel        = 244
	kindSealed       = 0xa1 // added by Parley
)

// Parley's frames travel in kindUser messages. The frame kind follows the version byte, 1.
const (
	frameGossip     = 1
	frameGoodbye    = 3
	frameQuery      = 4
	frameRecord     = 6
	frameGuestQuery = 10
)

// lastIncarnation is the highest incarnation number, so no later message can refute it.
const lastIncarnation = math.MaxUint32

// versions is the protocol version list that a node announces.
var versions = []byte{1, 5, 2, 0, 1, 0}

// A field is a key and value of a msgpack message.
type field struct {
	name  string
	value any
}

func message(kind byte, fields ...field) []byte {
	b := []byte{kind, 0x80 | byte(len(fields))}
	for _, f := range fields {
		b = append(append(b, 0xa0|byte(len(f.name))), f.name...)
		switch v := f.value.(type) {
		case string:
			b = append(binary.BigEndian.AppendUint16(append(b, 0xda), uint16(len(v))), v...)
		case []byte:
			b = append(binary.BigEndian.AppendUint16(append(b, 0xda), uint16(len(v))), v...)
		case int:
			b = binary.BigEndian.AppendUint32(append(b, 0xce), uint32(v))
		}
	}
	return b
}

// alive builds a message that announces a node at addr.
func alive(key string, addr netip.AddrPort, meta, versions []byte) []byte {
	return message(kindAlive, field{"Incarnation", lastIncarnation}, field{"Node", key}, field{"Addr", addr.Addr().AsSlice()},
		field{"Port", int(addr.Port())}, field{"Meta", meta}, field{"Vsn", versions})
}

// gone builds a suspect or dead message. A dead message from the node itself means that it left.
func gone(kind byte, key, from string) []byte {
	return message(kind, field{"Incarnation", lastIncarnation}, field{"Node", key}, field{"From", from})
}

func parleyFrame(kind byte, payload ...[]byte) []byte {
	return append([]byte{kindUser, 1, kind}, slices.Concat(payload...)...)
}

func compound(parts ...[]byte) []byte {
	b := []byte{kindCompound, byte(len(parts))}
	for _, p := range parts {
		b = binary.BigEndian.AppendUint16(b, uint16(len(p)))
	}
	return append(b, slices.Concat(parts...)...)
}

func labeled(label string, b []byte) []byte {
	return slices.Concat([]byte{kindLabel, byte(len(label))}, []byte(label), b)
}

// sealer derives the packet cipher from a gossip key.
func sealer(t testing.TB, secret []byte) cipher.AEAD {
	t.Helper()
	key, err := hkdf.Key(sha256.New, secret, nil, "parley gossip packets 1", 32)
	if err != nil {
		t.Fatal(err)
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		t.Fatal(err)
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		t.Fatal(err)
	}
	return aead
}

func sealed(aead cipher.AEAD, b []byte) []byte { return aead.Seal([]byte{kindSealed}, nil, b, nil) }

// A record is a node's signed description of itself.
type record struct {
	raw  []byte
	addr netip.AddrPort
	meta wirefmt.Metadata
}

// key returns the node's name in memberlist.
func (r record) key() string { return fmt.Sprintf("%s~%016x", r.meta.Name, r.meta.Instance) }

// findRecords scans b for records that are encoded as memberlist metadata.
func findRecords(b []byte) (found []record) {
	for i := 3; i < len(b); i++ {
		size := 0
		switch {
		case !wirefmt.IsRecord(b[i:]):
		case b[i-2] == 0xc4 || b[i-2] == 0xd9:
			size = int(b[i-1])
		case b[i-3] == 0xc5 || b[i-3] == 0xda:
			size = int(binary.BigEndian.Uint16(b[i-2:]))
		}
		if size == 0 || i+size > len(b) {
			continue
		}
		signed, err := wirefmt.ParseRecord(b[i : i+size])
		if err != nil {
			continue
		}
		if meta, err := wirefmt.ParseMetadata(signed.Metadata); err == nil {
			found = append(found, record{b[i : i+size], signed.Addr, meta})
		}
	}
	return found
}

// sendPackets sends packets from a new UDP socket.
func sendPackets(t testing.TB, to string, packets ...[]byte) {
	t.Helper()
	conn, err := net.Dial("udp", to)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for _, b := range packets {
		_, _ = conn.Write(b) // an error would refer to an earlier packet
	}
}
