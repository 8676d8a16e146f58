package outbox

import (
	"encoding/binary"
	"time"

	"github.com/parley-mesh/parley/outbox/internal/store"
)

// instant is a time of an Outbox's own clock, in milliseconds since its file was made, and
// some. It goes on with the process, whatever the machine's clock is set to.
type instant uint64

func (t instant) sub(u instant) time.Duration {
	return time.Duration(int64(t)-int64(u)) * time.Millisecond
}

func (t instant) add(d time.Duration) instant { return t + instant(d.Milliseconds()) }

// clock tells instants. Between two processes it goes on by what the machine's clock says
// that has passed, and never back.
type clock struct {
	base    instant
	started time.Time // with Go's monotonic reading
}

const clockSize = 16

// startClock makes a clock from what save has written, or a new one.
func startClock(saved []byte, now time.Time) (clock, error) {
	c := clock{base: 1, started: now}
	if saved == nil {
		return c, nil
	}
	b, err := verifyChecksum("clock", "clock", saved, clockSize)
	if err != nil {
		return c, err
	}
	c.base = instant(binary.BigEndian.Uint64(b))
	if passed := now.UnixMilli() - int64(binary.BigEndian.Uint64(b[8:])); passed > 0 {
		c.base += instant(passed)
	}
	return c, nil
}

func (c *clock) now() instant { return c.base.add(time.Since(c.started)) }

// save is what startClock takes; wall is what the machine's clock says now.
func (c *clock) save(wall time.Time) []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, store.HeaderSize, store.HeaderSize+clockSize), uint64(c.now()))
	return store.AddChecksum("clock", binary.BigEndian.AppendUint64(b, uint64(wall.UnixMilli())))
}
