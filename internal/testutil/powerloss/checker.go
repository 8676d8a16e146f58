package powerloss

import (
	"os"
	"slices"
	"strings"
)

type TB interface {
	Helper()
	Fatalf(format string, args ...any)
}

// Checker simulates a power loss after each operation of a [Disk].
type Checker struct {
	// Tolerate, if set, may accept a state that was not expected.
	Tolerate func(state string, crash Crash) bool

	t        TB
	disk     *Disk
	restart  func(root string) string
	expected []string
	states   map[string]string // caches the result of restart for each image
}

// Check returns a Checker for disk. Checking starts with the first call of [Checker.Expect].
//
// restart must open the files that a power loss has left in root, and describe their contents or the error. It may
// change the files. root is a temporary directory next to the disk's root.
func Check(t TB, disk *Disk, restart func(root string) (state string)) *Checker {
	return &Checker{t: t, disk: disk, restart: restart, states: make(map[string]string)}
}

// Expect requires that a power loss leaves one of the given states, now and after every later operation. Before a change,
// call it with the old and the new state. Once the change is acknowledged, call it with only the new state.
func (c *Checker) Expect(states ...string) {
	c.t.Helper()
	if err := replay(c.disk.changes).compareWith(c.disk.root); err != nil {
		c.t.Fatalf("a change has bypassed the Disk: %v", err)
	}
	c.expected, c.disk.checker = states, c
	c.check("the last call")
}

func (c *Checker) Images() int { return len(c.states) }

func (c *Checker) check(after string) {
	c.t.Helper()
	for crash := range crashes(c.disk.changes) {
		state := c.stateOf(replay(crash.survivors))
		if slices.Contains(c.expected, state) || c.Tolerate != nil && c.Tolerate(state, crash) {
			continue
		}
		c.disk.checker = nil // deferred calls may still use the disk
		c.t.Fatalf("a power loss after %s %v\n got: %s\nwant: %s", after, crash, state, strings.Join(c.expected, "\n  or: "))
	}
}

func (c *Checker) stateOf(m image) string {
	key := m.key()
	if state, ok := c.states[key]; ok {
		return state
	}
	root := c.disk.root + ".crashed"
	defer os.RemoveAll(root)
	if err := m.writeTo(root); err != nil {
		c.t.Fatalf("cannot create an image: %v", err)
	}
	c.states[key] = strings.ReplaceAll(c.restart(root), root, "")
	return c.states[key]
}
