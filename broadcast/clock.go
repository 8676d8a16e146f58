package broadcast

import (
	"context"
	"encoding/binary"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
)

// The gossip of a node whose clock is far behind looks like a replay, and is dropped. Nothing acknowledges gossip, so
// the receiver sends that node its own time: 8 bytes, Unix seconds, big endian. After a true replay the clocks agree,
// and the notice has no effect.

const (
	clockNoticeInterval = 10 * time.Second // between two notices of one receiver, and the time limit of each
)

// sendClockNotice sends node a notice, unless one has just been sent. It does not wait.
func (b *Broadcaster) sendClockNotice(node string) {
	if b.sender == nil || node == b.self || b.clockNoticeSent.Swap(true) || !b.begin() {
		return
	}
	go func() {
		defer b.running.Done()
		defer b.clockNoticeSent.Store(false)
		ctx, cancel := context.WithTimeout(b.ctx, clockNoticeInterval)
		defer cancel()
		now := binary.BigEndian.AppendUint64(nil, uint64(time.Now().Unix()))
		_ = b.sender.SendReserved(ctx, node, protocol.TopicBroadcastClock, now) // the drop is logged here in any case
		await.Sleep(ctx, clockNoticeInterval)
	}()
}

// receiveClockNotice handles a notice.
func (b *Broadcaster) receiveClockNotice(_ context.Context, from string, body []byte) ([]byte, error) {
	if len(body) < 8 {
		return nil, malformed("a timestamp must be 8 bytes, not %d", len(body))
	}
	if behind := time.Until(time.Unix(int64(binary.BigEndian.Uint64(body)), 0)); behind > maxSkew {
		b.log.Warn(`a peer drops this node's best-effort broadcasts because this node's clock is behind the peer's; run "parley doctor" to find the wrong clock`,
			slog.String("peer", from), slog.Duration("behind", behind.Round(time.Second)))
	}
	return nil, nil
}
