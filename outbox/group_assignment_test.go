package outbox

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

var sampleAssignments = []assignment{
	{},
	{member: "w1", instance: 1, attempt: 2, failures: 3, uncertainty: possiblyHandled, text: "why", retryAt: 4, crashes: crashedOnce, freeStarts: 5},
	{crashes: isolated, freeStarts: 1, text: strings.Repeat("x", delivery.MaxFailText)},
	{crashes: isolatedToEnd, freeStarts: 1, text: freeStartsLabel + "9"},
	{text: freeStartsLabel + "9"},
}

func assignmentBytes(a assignment) []byte { return a.encode(ID{"@g", 1})[store.HeaderSize:] }

func TestAssignmentRoundTrip(t *testing.T) {
	for _, a := range sampleAssignments {
		if got := decodeAssignment(assignmentBytes(a)); got != a {
			t.Errorf("%+v was read as %+v", a, got)
		}
	}
}

// Release 0.5 ignores the two highest flags, and treats all bytes after its known fields as the text.
func TestAssignmentAfterARollback(t *testing.T) {
	want := sampleAssignments[1]
	b := assignmentBytes(want)
	b[20] &^= 0xc0
	want.crashes, want.freeStarts, want.text = noCrash, 0, "why; free starts: 5"
	if got := decodeAssignment(b); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	for state, flags := range map[crashState]byte{isolated: 0x04, isolatedToEnd: 0x0c} {
		if got := assignmentBytes(assignment{crashes: state})[20]; got != flags {
			t.Errorf("state %d has the flags %#x, want %#x", state, got, flags)
		}
	}
}

func FuzzAssignment(f *testing.F) {
	for _, a := range sampleAssignments {
		fuzzing.Add(f, assignmentBytes(a))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) < assignmentSize {
			return
		}
		a := decodeAssignment(b)
		a.text = a.text[:min(len(a.text), delivery.MaxFailText)]
		if again := decodeAssignment(assignmentBytes(a)); again != a {
			t.Errorf("%x is read as %+v, and then as %+v", b, a, again)
		}
	})
}
