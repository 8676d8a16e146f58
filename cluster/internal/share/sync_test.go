package share

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestJoinerHasTheWholeStateWhenSynced(t *testing.T) {
	words := []string{longWord(0, sliceSize), longWord(1, sliceSize), longWord(2, sliceSize)}
	whole := strings.Join(words, " ")
	inSlices := func([]byte, int) (int, func() []byte) {
		rest := words
		return len(whole), func() (slice []byte) {
			if len(rest) > 0 {
				slice, rest = []byte(rest[0]), rest[1:]
			}
			return slice
		}
	}
	for _, traits := range []Traits{{}, {Slices: inSlices}} {
		withCluster(t, func(c *testCluster) {
			c.newNode().share(whole, traits)
			joiner := c.newNode().share("", Traits{})
			c.wantErr("Synced", joiner.shared.Synced(c.within(time.Minute)), nil)
			c.wantState(whole, joiner)
		})
	}
}

func TestNewClusterIsSyncedOnlyWithTheCopiesOfAllWriters(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		late := c.newNode()
		late.isolated.Store(true)
		late.share("c", Traits{})
		c.newNode().share("b", Traits{})
		a := c.newNode().share("a", Traits{})
		c.wantErr("with an unreachable writer", a.shared.Synced(c.within(10*time.Second)), context.DeadlineExceeded)
		late.isolated.Store(false)
		c.wantErr("after the partition", a.shared.Synced(c.within(time.Minute)), nil)
		c.wantState("a b c", a)
	})
}

func TestSingleNodeIsSyncedOnlyAsAWriterThatHasJoined(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		n := c.start(1)[0]
		for name, obstacle := range map[string]*atomic.Bool{"joining": &n.joining, "reader": &n.reader} {
			c.set(obstacle, true)
			c.wantErr(name, n.shared.Synced(c.within(time.Second)), context.DeadlineExceeded)
			c.set(obstacle, false)
		}
		c.wantErr("writer", n.shared.Synced(c.within(time.Second)), nil)
		if n.shared.CaughtUp() {
			c.Error("CaughtUp is true without a peer")
		}
	})
}

func TestWriterDoesNotWaitForReaders(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		reader := c.newNode()
		reader.reader.Store(true)
		reader.share("stale", Traits{})
		writer := c.newNode().share("", Traits{})
		c.wantErr("Synced", writer.shared.Synced(c.within(time.Second)), nil)
		c.wantState("", writer)
	})
}
