package mlnet

import (
	"context"
	"log/slog"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
)

// LogAdapter is the writer for memberlist's logger. It gives each line the level that it deserves in Parley.
type LogAdapter struct {
	log      *slog.Logger
	quiet    *ratelog.Log  // rate-limits warnings
	interval time.Duration // of that limit
	// Muted discards all output. It is set at shutdown, because memberlist's goroutines keep logging for seconds
	// afterwards.
	Muted atomic.Bool

	OnSuspicion func() // optional; called when a probe fails, which memberlist reveals only in its log

	LateAck atomic.Pointer[time.Time] // when a probe's ack last arrived too late for memberlist
}

func NewLogAdapter(log *slog.Logger, interval time.Duration) *LogAdapter {
	log = log.With("component", "memberlist")
	return &LogAdapter{log: log, quiet: ratelog.NewLimited(log, 1, interval), interval: interval}
}

// instanceSuffix matches the instance ID in memberlist's node names, which is removed to make log lines readable.
var instanceSuffix = regexp.MustCompile(`~[0-9a-f]{16}\b`)

// levelMarks maps memberlist's line prefixes to levels. [ERR] maps to a warning, because it nearly always concerns a
// peer's behavior.
var levelMarks = map[string]slog.Level{
	"[DEBUG]": slog.LevelDebug, "[INFO]": slog.LevelInfo, "[WARN]": slog.LevelWarn, "[ERR]": slog.LevelWarn, "[ERROR]": slog.LevelError,
}

// memberlistLevels overrides the level of memberlist's lines that duplicate the node's own logging, or that are routine
// during restarts and health checks. The first matching prefix applies.
var memberlistLevels = []struct {
	prefix string
	level  slog.Level
}{
	{"ignoring alive message for", slog.LevelDebug},   // NotifyAlive logs and counts it
	{"Suspect", slog.LevelDebug},                      // "member failed" is logged next, unless the node has since restarted
	{"Marking", slog.LevelDebug},                      // also followed by "member failed"
	{"Push/Pull with", slog.LevelInfo},                // the peer is about to be suspected
	{"Failed fallback TCP ping", slog.LevelDebug},     // precedes a suspicion
	{"Failed to send UDP ping", slog.LevelDebug},      // precedes a suspicion, or an overloaded node skipped the probe
	{"Failed to send", slog.LevelInfo},                // precedes a suspicion
	{"Got ping for unexpected node", slog.LevelDebug}, // addressed to an earlier instance at this address
	{"Refuting an alive message", slog.LevelDebug},    // prints both metadata values as long lists of numbers
	{"Refuting", slog.LevelInfo},                      // a peer missed this node's ack
	{"failed to receive and remove the stream label", slog.LevelDebug},
	{"Binding to public address", slog.LevelDebug}, // memberlist is unaware of the transport's encryption; the node warns instead
	{"Encryption of message failed", slog.LevelError},
}

// memberlist blames the network when only its TCP probes succeed. The cause may also be a different gossip key,
// because the transport drops such packets before memberlist sees them.
const (
	blamesNetwork = "UDP probes failed, network may be misconfigured"
	blamesKeys    = "UDP probes failed: the two nodes have different gossip keys, or the network drops UDP packets"
)

func (a *LogAdapter) Write(p []byte) (int, error) {
	if a.Muted.Load() {
		return len(p), nil
	}
	line := strings.TrimSpace(string(p))
	mark, text, _ := strings.Cut(line, " ")
	level, ok := levelMarks[mark]
	if !ok {
		level, text = slog.LevelWarn, line
	}
	text = instanceSuffix.ReplaceAllString(strings.TrimPrefix(text, "memberlist: "), "")
	if a.OnSuspicion != nil && strings.HasPrefix(text, "Suspect ") {
		a.OnSuspicion()
	}
	if strings.HasSuffix(text, ErrInSync.Error()) {
		// The transport skipped an unnecessary state exchange. memberlist logs that as a failure, so drop the line.
		return len(p), nil
	}
	if late := a.LateAck.Load(); late != nil && time.Since(*late) < a.interval && strings.Contains(text, blamesNetwork) {
		return len(p), nil // the warning would be wrong: UDP acks do arrive, only late
	}
	if strings.HasSuffix(text, ErrLinkFull.Error()) || strings.HasSuffix(text, ErrLeaf.Error()) {
		level = slog.LevelDebug
	}
	if strings.Contains(text, wire.TextTooOld) {
		level = slog.LevelDebug // the node logs it once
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
