package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// These constants limit a State.
const (
	MaxRecords  = 64
	MaxDeparted = 512
	maxState    = 256 << 10 // bytes
)

const (
	statePlain  = 1
	stateSigned = 2
)

// State is Parley's part of a state exchange. Its encoding is:
//
//	version   1 byte: 1, or 2 with certificates
//	sender    an Instance
//	entries   2 bytes count, then Departed (version 1) or the sized Records (version 2)
//	ignored   4 bytes length, then that many bytes
type State struct {
	From     Instance
	Signed   bool
	Departed []Instance // the instances that left most recently
	Records  [][]byte   // the sender's record, records that memberlist lacks, and those of nodes that recently left
}

// Instance identifies one run of a node. It is encoded as an 8-byte ID, a 1-byte length, and the name.
type Instance struct {
	Name string
	ID   uint64
}

func (i Instance) append(b []byte) []byte {
	return append(append(binary.BigEndian.AppendUint64(b, i.ID), byte(len(i.Name))), i.Name...)
}

func (i Instance) invalid() bool { return i.ID == 0 || codec.ValidName(i.Name) != nil }

func (r *reader) instance() Instance { return Instance{ID: r.number(8), Name: string(r.sized(1))} }

func (s *State) Append(b []byte) []byte {
	version := byte(statePlain)
	if s.Signed {
		version = stateSigned
	}
	b = s.From.append(append(b, version))
	b = binary.BigEndian.AppendUint16(b, uint16(len(s.Departed)+len(s.Records)))
	for _, i := range s.Departed {
		b = i.append(b)
	}
	for _, r := range s.Records {
		b = append(b, Sized(r)...)
	}
	return binary.BigEndian.AppendUint32(b, 0)
}

// StateHead is how much of an encoded State [SenderOf] needs, in bytes.
const StateHead = 1 + 8 + 1 + 255

// SenderOf returns State.From from the start of an encoded State.
func SenderOf(head []byte) (_ Instance, ok bool) {
	r := reader{b: head}
	r.number(1) // the version
	from := r.instance()
	return from, !r.truncated && !from.invalid()
}

var errState = errors.New("malformed state")

// ParseState decodes a State. The result aliases b.
func ParseState(b []byte) (*State, error) {
	if len(b) > maxState {
		return nil, &codec.LimitError{What: "state", Size: len(b), Limit: maxState}
	}
	r := reader{b: b}
	version := r.number(1)
	if version != statePlain && version != stateSigned {
		return nil, &wirefmt.VersionError{What: "state", Version: version}
	}
	s := &State{Signed: version == stateSigned, From: r.instance()}
	count := r.number(2)
	if count > MaxDeparted || s.Signed && count > MaxRecords {
		return nil, fmt.Errorf("%w: too many entries: %d", errState, count)
	}
	for ; count > 0 && !r.truncated; count-- {
		if s.Signed {
			s.Records = append(s.Records, r.sized(2))
		} else {
			s.Departed = append(s.Departed, r.instance())
		}
	}
	r.sized(4)
	switch {
	case r.truncated || len(r.b) > 0:
		return nil, fmt.Errorf("%w: its lengths do not add up to %d bytes", errState, len(b))
	case s.From.invalid() || slices.ContainsFunc(s.Departed, Instance.invalid):
		return nil, fmt.Errorf("%w: invalid name or instance", errState)
	}
	return s, nil
}
