package broadcast

import (
	"fmt"
	"log/slog"
	"runtime/debug"
)

// noteMissed counts broadcasts of sender that will never reach the handler, and schedules a call of Config.OnLagged.
func (b *Broadcaster) noteMissed(sender string, count int, cause error) {
	b.count(&b.stats.Dropped, count)
	b.log.Warn("this node missed broadcasts; reload any state that depends on them",
		slog.String("peer", sender), slog.Int("missed", count), slog.Any("err", cause))
	b.queue.noteMissed(count)
}

func (b *Broadcaster) dropped(m Message, cause error) { b.noteMissed(m.From, 1, cause) }

func (b *Broadcaster) reportLag(missed int) {
	if b.cfg.OnLagged == nil {
		return
	}
	defer func() {
		if p := recover(); p != nil {
			b.log.Error("OnLagged panicked", slog.String("err", fmt.Sprint(p)), slog.String("stack", string(debug.Stack())))
		}
	}()
	b.cfg.OnLagged(missed)
}
