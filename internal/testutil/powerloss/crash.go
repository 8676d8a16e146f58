package powerloss

import (
	"fmt"
	"iter"
	"path/filepath"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Crash is one possible result of a power loss.
type Crash struct {
	// TearsSector is true if a sector that was overwritten in place is half old and half new. Disks write sectors
	// atomically, so code need not recover from that, but it must not return wrong data.
	TearsSector bool

	// HasHole is true if a later write to a file has survived but an earlier one has not.
	HasHole bool

	survivors []*change // the changes that have reached the disk, including the remains of a torn write
	lost      []*change
	tear      string
}

func (c Crash) String() string {
	var losses []string
	for _, lost := range c.lost {
		losses = append(losses, string(lost.op)+" "+filepath.Base(lost.path))
	}
	return fmt.Sprintf("lost [%s]%s", strings.Join(losses, ", "), c.tear)
}

func crashes(changes []*change) iter.Seq[Crash] {
	return func(yield func(Crash) bool) {
		if !yield(Crash{survivors: changes}) {
			return
		}
		for i, c := range changes {
			if c.isDurable {
				continue
			}
			for _, fate := range fatesOf(c, changes[:i]) {
				for _, others := range []struct{ earlier, later bool }{{true, true}, {true, false}, {false, false}} {
					if !yield(crashWith(changes, i, fate, others.earlier, others.later)) {
						return
					}
				}
			}
		}
	}
}

// A fate is one possible outcome of an unsynced change.
type fate struct {
	remains     []*change
	isComplete  bool
	tear        string
	tearsSector bool
	hasHole     bool
}

func fatesOf(c *change, earlier []*change) []fate {
	fates := []fate{{}, {remains: []*change{c}, isComplete: true}}
	if c.op != Write || len(c.data) < 2 {
		return fates
	}
	isOverwrite := c.offset < len(contentsOf(c.inode, earlier).data)
	for _, n := range tearPositions(c, isOverwrite) {
		head := &change{op: Write, inode: c.inode, offset: c.offset, length: n, data: c.data[:n]}
		tail := &change{op: Write, inode: c.inode, offset: c.offset + n, length: c.length - n, data: c.data[n:]}
		tear := fmt.Sprintf(", and a write of %d bytes at %d to %s was torn after %d", c.length, c.offset, filepath.Base(c.path), n)
		tearsSector := isOverwrite && (c.offset+n)%sectorSize != 0
		fates = append(fates,
			fate{remains: []*change{head}, tear: tear + " (the head remains)", tearsSector: tearsSector},
			fate{remains: []*change{tail}, tear: tear + " (the tail remains)", tearsSector: tearsSector, hasHole: true})
		if !isOverwrite {
			zeros := &change{op: Write, inode: c.inode, offset: tail.offset, length: tail.length}
			fates = append(fates, fate{remains: []*change{head, zeros}, tear: tear + " (the tail is zeros)"})
		}
	}
	return fates
}

// tearPositions returns the offsets at which to tear a write. In a long test run, it returns every offset of a small
// write.
func tearPositions(c *change, isOverwrite bool) []int {
	size := len(c.data)
	if testwait.Long() && size <= 64 {
		var all []int
		for n := 1; n < size; n++ {
			all = append(all, n)
		}
		return all
	}
	if isOverwrite {
		return []int{size / 2}
	}
	return slices.Compact([]int{size / 2, size - 1})
}

func crashWith(changes []*change, i int, f fate, keepsEarlier, keepsLater bool) Crash {
	crash := Crash{TearsSector: f.tearsSector, HasHole: f.hasHole, tear: f.tear}
	isIncomplete := make(map[*inode]bool)
	for j, c := range changes {
		remains, isComplete := changes[j:j+1], true
		switch {
		case j == i:
			remains, isComplete = f.remains, f.isComplete
		case !c.isDurable && (j < i && !keepsEarlier || j > i && !keepsLater):
			remains, isComplete = nil, false
		}
		crash.survivors = append(crash.survivors, remains...)
		if len(remains) == 0 {
			crash.lost = append(crash.lost, c)
		}
		if c.op == Write && !c.isDurable {
			crash.HasHole = crash.HasHole || len(remains) > 0 && isIncomplete[c.inode]
			isIncomplete[c.inode] = isIncomplete[c.inode] || !isComplete
		}
	}
	return crash
}
