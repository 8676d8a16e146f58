package cli

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/redact"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/unicast"
)

const insecureText = "anyone who can reach this node can read its messages and claim any name"

func (o *agentOptions) logsJSON() bool { return o.logFormat == "json" }

// agentLog returns the agent's logger, and puts one queue under the logger and all further output on standard error.
// With --log-format json, that output becomes log records, whatever the log level.
func (o *agentOptions) agentLog(c *command.Invocation, level *slog.LevelVar) (*slog.Logger, error) {
	if o.logFormat != "text" && !o.logsJSON() {
		return nil, usage("--log-format is %s; use text or json", quote(o.logFormat))
	}
	stderr := c.Stderr
	queue := c.QueueLog(&c.Stderr, o.logHandler(stderr, slog.LevelInfo))
	log := queue.Format(stderr, func(w io.Writer) slog.Handler { return o.logHandler(w, level) })
	if o.logsJSON() {
		notices := o.logHandler(c.Stderr, slog.LevelInfo)
		c.Stderr = recordWriter{notices, slog.LevelInfo}
		c.ErrorLog = recordWriter{notices, slog.LevelError}
	}
	initial, err := parseLogLevel(o.logLevel)
	level.Set(initial)
	return log, err
}

func (o *agentOptions) logHandler(w io.Writer, level slog.Leveler) slog.Handler {
	opts := &slog.HandlerOptions{Level: level}
	if o.logsJSON() {
		return slog.NewJSONHandler(redact.Writer(w), opts)
	}
	return slog.NewTextHandler(redact.Writer(w), opts)
}

func parseLogLevel(text string) (level slog.Level, err error) {
	if level.UnmarshalText([]byte(text)) != nil {
		return level, usage("--log-level is %s; use debug, info, warn or error", quote(text))
	}
	return level, nil
}

type recordWriter struct {
	handler slog.Handler
	level   slog.Level
}

func (w recordWriter) Write(p []byte) (int, error) {
	text := strings.TrimSpace(string(p))
	return len(p), w.handler.Handle(context.Background(), slog.NewRecord(time.Now(), w.level, text, 0))
}

func (o *agentOptions) banner(c *command.Invocation, info api.Info, log *slog.Logger) {
	if o.logsJSON() {
		info.Stats = nil
		log.Info("agent started", "node", info.Name, "agent", info)
		return
	}
	var b strings.Builder
	fmt.Fprintf(&b, "parley agent %s\n", info.Name)
	if info.Cluster != "" {
		fmt.Fprintf(&b, "  %-13s %s\n", "cluster", info.Cluster)
	}
	for _, kv := range [][2]string{
		{"gossip", fmt.Sprintf("%s (profile %s)", info.Addr, info.Profile)},
		{"encrypted", encryptedText(info)},
	} {
		fmt.Fprintf(&b, "  %-13s %s\n", kv[0], kv[1])
	}
	for _, s := range slices.Sorted(maps.Keys(info.Services)) {
		if group, ok := strings.CutPrefix(s, cluster.GroupService); ok {
			fmt.Fprintf(&b, "  %-13s @%s\n", "group", group)
		}
	}
	fmt.Fprintf(&b, "  %-13s %s\n", "socket", info.Socket)
	if rep := info.Services[unicast.ServicePlainRep]; rep != "" {
		fmt.Fprintf(&b, "  %-13s requests at %s, pushes at %s\n", "nanomsg/NNG", rep, info.Services[unicast.ServicePlainPull])
	}
	if info.HTTP != nil {
		fmt.Fprintf(&b, "  %-13s %s\n", "http", httpText(*info.HTTP))
	}
	if info.Monitor != "" {
		fmt.Fprintf(&b, "  %-13s %s\n", "monitor", info.Monitor)
	}
	if info.Outbox != nil {
		fmt.Fprintf(&b, "  %-13s %s\n", "data-dir", display.Line(info.DataDir))
		fmt.Fprintf(&b, "  %-13s %s\n", "outbox", outboxText(*info.Outbox))
	}
	if info.OutboxAt != "" {
		fmt.Fprintf(&b, "  %-13s %s\n", "group jobs", outboxAtText(info.OutboxAt))
	}
	if info.Identity != nil {
		fmt.Fprintf(&b, "  %-13s %s, certificate until %s\n", "identity", display.Line(info.Identity.Dir), info.Identity.Until.Format(time.DateOnly))
	}
	if info.Insecure {
		fmt.Fprintf(&b, "  %-13s %s\n", "INSECURE", insecureText)
	}
	if !o.mayBecomeLeaf(info) {
		b.WriteString(o.howToJoin(c, info))
	}
	fmt.Fprint(c.Stderr, b.String())
}

func (o *agentOptions) mayBecomeLeaf(info api.Info) bool {
	return info.Identity != nil && len(o.join)+len(o.retryJoin) > 0
}

func (o *agentOptions) bannerAfterJoin(c *command.Invocation, info api.Info) {
	if !o.logsJSON() && o.mayBecomeLeaf(info) {
		fmt.Fprint(c.Stderr, o.howToJoin(c, info))
	}
}

func (o *agentOptions) howToJoin(c *command.Invocation, info api.Info) string {
	if o.founder != nil && len(c.Args) > 1 {
		return "" // init prints a join command for each invited node
	}
	if isInvited(o.Identity) {
		return "To add a node, run \"parley ca invite NAME\" on the machine that has the CA.\n"
	}
	if info.Leaf != nil {
		return "Other nodes cannot join through a leaf; give them the address of a member.\n"
	}
	naming, flag := "--name NAME", ""
	switch {
	case info.Identity != nil:
		naming = "--identity DIRECTORY"
	case info.Encrypted:
		naming += " --key-file FILE"
	}
	if info.Cluster != "" && info.Identity == nil {
		flag += " --cluster " + info.Cluster
	}
	if info.Profile != string(cluster.LAN) {
		flag += " --profile " + info.Profile
	}
	if info.OutboxAt != "" {
		flag += " --outbox-at " + info.OutboxAt
	}
	local := net.ParseIP(info.BindHost).IsLoopback()
	if !local { // the new node must be reachable too
		flag += " --bind 0.0.0.0:7946"
	}
	if info.Insecure {
		flag += " --insecure"
	}
	text := fmt.Sprintf("Another node joins with:\n  parley agent %s --join %s%s\n", naming, info.Addr, flag)
	if local {
		text += "Only this machine can reach it. To allow other machines, use --bind 0.0.0.0:7946 with an --identity.\n"
	}
	return text
}
