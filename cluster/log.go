package cluster

import (
	"context"
	"log/slog"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
)

// logQueueSize is how many lines wait for Config.Logger. More are dropped and counted.
const logQueueSize = 4096

// logInterval is the least time between two warnings of one kind; those in between are counted.
const logInterval = 10 * time.Second

// memberLines is how many lines about the coming and going of one name are logged per logInterval.
const memberLines = 10

// logs are a node's ways to Config.Logger. None of them blocks, so they may be used under any lock.
type logs struct {
	log       *slog.Logger
	quiet     *ratelog.Log // limited by message, for lines that peers can cause
	memberLog *ratelog.Log // limited by member
	rejoinLog *ratelog.Log // limited by address or seed
	adapter   *logAdapter
	logQueue  *ratelog.Queue // behind all others; its To is Config.Logger itself, which may block
}

func newLogs(queue *ratelog.Queue) logs {
	log := queue.Logger()
	return logs{
		log:       log,
		quiet:     ratelog.NewLimited(log, 1, logInterval),
		memberLog: ratelog.NewLimited(log, memberLines, logInterval),
		rejoinLog: ratelog.NewLimited(log, 1, time.Hour),
		adapter:   newLogAdapter(log),
		logQueue:  queue,
	}
}

// logAdapter takes memberlist's lines and gives them to slog.
type logAdapter struct {
	log   *slog.Logger
	quiet *ratelog.Log // of warnings
	muted atomic.Bool  // memberlist's goroutines outlive it by seconds

	onSuspicion func() // if not nil, is called when a probe has failed, which only the log tells

	lateAck atomic.Pointer[time.Time] // when the ack of a probe last came too late for memberlist
}

func newLogAdapter(log *slog.Logger) *logAdapter {
	log = log.With("component", "memberlist")
	return &logAdapter{log: log, quiet: ratelog.NewLimited(log, 1, logInterval)}
}

// instanceSuffix is what makes a node's name unique to memberlist; people know the name.
var instanceSuffix = regexp.MustCompile(`~[0-9a-f]{16}\b`)

// levelMarks begin memberlist's lines. Nearly all with [ERR] are about what peers sent or did not answer.
var levelMarks = map[string]slog.Level{
	"[DEBUG]": slog.LevelDebug, "[INFO]": slog.LevelInfo, "[WARN]": slog.LevelWarn, "[ERR]": slog.LevelWarn, "[ERROR]": slog.LevelError,
}

// memberlistLevels corrects the levels of lines that this package logs itself, or that restarts and health checks
// cause. The first matching prefix counts.
var memberlistLevels = []struct {
	prefix string
	level  slog.Level
}{
	{"ignoring alive message for", slog.LevelDebug},   // NotifyAlive logs and counts it
	{"Suspect", slog.LevelDebug},                      // followed by "member failed", or it was an earlier instance of a node that lives
	{"Marking", slog.LevelDebug},                      // the same
	{"Push/Pull with", slog.LevelInfo},                // the peer is about to be suspected
	{"Failed fallback TCP ping", slog.LevelDebug},     // the same
	{"Failed to send UDP ping", slog.LevelDebug},      // the same, or an overloaded node skipped the probe
	{"Failed to send", slog.LevelInfo},                // the same
	{"Got ping for unexpected node", slog.LevelDebug}, // for an earlier instance at this address
	{"Refuting an alive message", slog.LevelDebug},    // prints two whole metadata as numbers
	{"Refuting", slog.LevelInfo},                      // a peer missed this node's ack
	{"failed to receive and remove the stream label", slog.LevelDebug},
	{"Binding to public address", slog.LevelDebug}, // it does not see the encryption of the transport; logStart warns
	{"Encryption of message failed", slog.LevelError},
}

// memberlist blames the network when only its TCP probes succeed. It never sees the packets with another gossip key.
const (
	blamesNetwork = "UDP probes failed, network may be misconfigured"
	blamesKeys    = "UDP probes failed: the two nodes have different gossip keys, or the network drops UDP packets"
)

// Write takes one line of memberlist's log.Logger.
func (a *logAdapter) Write(p []byte) (int, error) {
	if a.muted.Load() {
		return len(p), nil
	}
	line := strings.TrimSpace(string(p))
	mark, text, _ := strings.Cut(line, " ")
	level, ok := levelMarks[mark]
	if !ok {
		level, text = slog.LevelWarn, line
	}
	text = instanceSuffix.ReplaceAllString(strings.TrimPrefix(text, "memberlist: "), "")
	if a.onSuspicion != nil && strings.HasPrefix(text, "Suspect ") {
		a.onSuspicion()
	}
	if strings.HasSuffix(text, mlnet.ErrInSync.Error()) {
		// memberlist logs each exchange that the transport leaves out as a failure.
		return len(p), nil
	}
	if late := a.lateAck.Load(); late != nil && time.Since(*late) < logInterval && strings.Contains(text, blamesNetwork) {
		return len(p), nil // UDP works, and is only slow
	}
	if strings.HasSuffix(text, mlnet.ErrLinkFull.Error()) || strings.HasSuffix(text, mlnet.ErrLeaf.Error()) {
		level = slog.LevelDebug
	}
	text = strings.Replace(text, blamesNetwork, blamesKeys, 1)
	for _, rule := range memberlistLevels {
		if level > slog.LevelDebug && strings.HasPrefix(text, rule.prefix) {
			level = rule.level
			break
		}
	}
	if level >= slog.LevelWarn {
		a.quiet.Line(text[:min(24, len(text))], level, text)
	} else {
		a.log.Log(context.Background(), level, text)
	}
	return len(p), nil
}
