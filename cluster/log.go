package cluster

import (
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
)

// logQueueSize is how many bytes can be queued for Config.Logger. Further lines are dropped and counted.
const logQueueSize = 4 << 20

// logInterval is the minimum time between two warnings of the same kind. Suppressed warnings are counted.
const logInterval = 10 * time.Second

// memberLines is the maximum number of membership events logged for one name per logInterval.
const memberLines = 10

// logs holds a node's loggers, which all write to Config.Logger. None of them blocks, so they may be used under any
// lock.
type logs struct {
	log       *slog.Logger
	quiet     *ratelog.Log // rate-limited per message, for lines that peers can trigger
	memberLog *ratelog.Log // rate-limited per member
	rejoinLog *ratelog.Log // rate-limited per address or seed
	adapter   *mlnet.LogAdapter
	logQueue  *ratelog.Queue // the queue behind all the loggers above
}

func newLogs(queue *ratelog.Queue) logs {
	log := queue.Logger()
	return logs{
		log:       log,
		quiet:     ratelog.NewLimited(log, 1, logInterval),
		memberLog: ratelog.NewLimited(log, memberLines, logInterval),
		rejoinLog: ratelog.NewLimited(log, 1, time.Hour),
		adapter:   mlnet.NewLogAdapter(log, logInterval),
		logQueue:  queue,
	}
}
