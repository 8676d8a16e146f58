package wire

import (
	"bytes"
	"errors"
	"reflect"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestPeerState(t *testing.T) {
	for _, s := range []State{
		{From: Instance{"a", 1}},
		{From: Instance{"node1", 1 << 63}, Departed: []Instance{{"b", 2}, {"c-3", 3}}},
		{From: Instance{"node1", 1 << 63}, Signed: true, Records: [][]byte{[]byte("record")}},
	} {
		b := s.Append(nil)
		got, err := ParseState(b)
		if err != nil || !reflect.DeepEqual(*got, s) {
			t.Errorf("%+v: the round trip gave %+v, %v", s, got, err)
		}
		for cut := range b {
			if _, err := ParseState(b[:cut]); err == nil {
				t.Errorf("%d of %d bytes were accepted", cut, len(b))
			}
		}
		if _, err := ParseState(append(b, 0)); !errors.Is(err, errState) {
			t.Errorf("trailing byte: got %v, want errState", err)
		}
	}
	var version *wirefmt.VersionError
	if _, err := ParseState([]byte{3}); !errors.As(err, &version) {
		t.Errorf("unknown version: got %v, want a VersionError", err)
	}
	var limit *codec.LimitError
	if _, err := ParseState(make([]byte, maxState+1)); !errors.As(err, &limit) {
		t.Errorf("oversized state: got %v, want a LimitError", err)
	}
	empty := (&State{From: Instance{"a", 1}}).Append(nil)
	if _, err := ParseState(append(empty[:len(empty)-1], 2, 'h', 'i')); err != nil {
		t.Errorf("with ignored bytes: %v", err)
	}
	many := State{From: Instance{"a", 1}, Departed: slices.Repeat([]Instance{{"b", 2}}, MaxDeparted+1)}
	if _, err := ParseState(many.Append(nil)); !errors.Is(err, errState) {
		t.Errorf("too many Departed: got %v, want errState", err)
	}
	for _, id := range []Instance{{"", 1}, {"a\n", 1}, {"a", 0}} {
		s := State{From: id}
		if _, err := ParseState(s.Append(nil)); !errors.Is(err, errState) {
			t.Errorf("%+v: got %v, want errState", id, err)
		}
	}
}

func FuzzParseState(f *testing.F) {
	for _, s := range []State{
		{From: Instance{"a", 1}},
		{From: Instance{"node1", 1 << 63}, Departed: []Instance{{"b", 2}, {"c-3", 3}}},
		{From: Instance{"a", 1}, Signed: true, Records: [][]byte{[]byte("record"), nil}},
	} {
		fuzzing.Add(f, s.Append(nil))
	}
	fuzzing.Add(f, []byte{})
	fuzzing.Add(f, []byte{1, 0, 0, 0, 0, 0, 0, 0, 1, 255})
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() { _, _ = ParseState(b) })
		s, err := ParseState(b)
		if err != nil {
			return
		}
		if encoded := s.Append(nil); !bytes.HasPrefix(b, encoded[:len(encoded)-4]) { // without the ignored field
			t.Errorf("%x was accepted but encodes differently", b)
		}
	})
}
