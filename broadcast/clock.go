package broadcast

import (
	"context"
	"encoding/binary"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
)

// A clock notice warns a node that its gossip is dropped as a replay because its clock is far behind. The notice holds
// the receiver's time as 8 big-endian bytes of Unix seconds. If the message really was a replay, the clocks agree and
// the notice is ignored.

const (
	clockNoticeInterval = 10 * time.Second // minimum time between a receiver's notices, and the timeout for each
)

func (b *Broadcaster) sendClockNotice(node string) {
	if b.mail == nil || node == b.self || b.clockNoticeSent.Swap(true) || !b.begin() {
		return
	}
	go func() {
		defer b.running.Done()
		defer b.clockNoticeSent.Store(false)
		ctx, cancel := context.WithTimeout(b.ctx, clockNoticeInterval)
		defer cancel()
		now := binary.BigEndian.AppendUint64(nil, uint64(time.Now().Unix()))
		_ = b.mail.SendReserved(ctx, node, protocol.TopicBroadcastClock, now) // best effort, because the drop is also logged locally
		await.Sleep(ctx, clockNoticeInterval)
	}()
}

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
