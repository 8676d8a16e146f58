package inbox

import (
	"maps"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func sharedAttempt(number uint64) attemptKey { return attemptKey{protocol.SharedSender, number} }

func TestFenceKeepsAWatermarkForEachLeader(t *testing.T) {
	const deposed, current, next = 2 << 40, 3 << 40, 1 << 40
	f := testMember(t, new(fakeNode)).fence
	f.close(sharedAttempt(deposed + 7))
	f.close(sharedAttempt(deposed + 5))
	for i := range uint64(100_000) {
		f.close(sharedAttempt(current + i))
	}
	f.close(sharedAttempt(next + 1))
	f.close(attemptKey{"front", next})
	for attempt, want := range map[attemptKey]fenceState{
		sharedAttempt(deposed + 5):       attemptStale,
		sharedAttempt(deposed + 7):       attemptStale,
		sharedAttempt(current + 100_000): attemptOpen,
		sharedAttempt(next):              attemptOpen,
		sharedAttempt(next + 1):          attemptClosed,
		{"front", deposed + 7}:           attemptOpen,
	} {
		if got := f.state(attempt); got != want {
			t.Errorf("%v has state %d, want %d", attempt, got, want)
		}
	}
}

func TestFenceIsBounded(t *testing.T) {
	f := testMember(t, new(fakeNode)).fence
	for block := range uint64(maxClosed + 3*keptBlocks) {
		f.close(sharedAttempt(block * attemptBlock))
	}
	if n := len(maps.Collect(f.watermarks.All())); n > 2*keptBlocks || len(f.closed) > maxClosed {
		t.Errorf("%d watermarks and %d closed attempts, want at most %d and %d", n, len(f.closed), 2*keptBlocks, maxClosed)
	}
}

// A program can replace both the Inbox and the mailbox of a running node.
func TestNewMailboxDoesNotDenyAnEarlierAttempt(t *testing.T) {
	first := testMember(t, new(fakeNode))
	job := wirefmt.OutboxJob{Attempt: 7}
	first.begin("front", &job)
	second := newGroupMember(first.Inbox, first.instance)
	if state := stateAt(t, second, "front", job); state != wirefmt.AttemptLost {
		t.Errorf("an attempt that has started has state %d, want AttemptLost", state)
	}
}
