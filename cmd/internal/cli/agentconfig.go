package cli

import (
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/hub"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

// agentConfig reads the flags.
func (c *call) agentConfig(log *slog.Logger) (agent.Config, error) {
	var cfg agent.Config
	member, err := c.member()
	if err != nil {
		return cfg, err
	}
	name := c.String("name")
	switch {
	case member.security == nil:
	case name != "" && name != member.name:
		return cfg, refused(nil, "--name is %s, and the identity in %s is for %s; omit --name, or give it an identity of its own: \"parley ca issue %s\"",
			quote(name), c.String("identity"), member.name, name)
	default:
		name = member.name
	}
	if name == "" {
		host, err := os.Hostname()
		if err != nil {
			return cfg, usage("the host's name could not be read: %v; give one with --name", err)
		}
		if name = cleanName(host); name == "" {
			return cfg, usage("the host's name %s cannot name a node; give one with --name", quote(host))
		}
	}
	if err := codec.ValidName(name); err != nil {
		return cfg, usage("--name: %v", err)
	}
	tags, err := parseTags(c.StringSlice("tag"))
	if err != nil {
		return cfg, err
	}
	mode, err := printMode(c.String("print"), display.IsTerminal(c.Stdout))
	if err != nil {
		return cfg, err
	}
	plain, err := plainMessages(c.String("plain"), member.key != nil || member.security != nil)
	if err != nil {
		return cfg, err
	}
	relay := unicast.RelayOn
	if on, ok := command.ParseSwitch(c.String("relay")); !ok {
		return cfg, usage("--relay is %s; it can be on or off", quote(c.String("relay")))
	} else if !on {
		relay = unicast.RelayOff
	}
	for _, port := range []string{"rep-port", "pull-port", "plain-rep-port", "plain-pull-port"} {
		if n := c.Int(port); n < 0 || n > 65535 {
			return cfg, usage("--%s is %d; a port is between 1 and 65535, and 0 means any free one", port, n)
		}
	}
	cfg = agent.Config{
		Cluster: cluster.Config{
			Name: name, Cluster: member.cluster, Bind: c.String("bind"), Advertise: c.String("advertise"),
			Profile: cluster.Profile(c.String("profile")), Key: member.key, Security: member.security, Tags: tags,
			RetryJoin: c.StringSlice("retry-join"), DataDir: c.String("data-dir"), Logger: log,
			SeedCommand: seedCommands(slices.Concat(c.StringSlice("join"), c.StringSlice("retry-join"))),
		},
		Mail: unicast.Config{
			RepPort: c.Int("rep-port"), PullPort: c.Int("pull-port"),
			Plain: plain, PlainRepPort: c.Int("plain-rep-port"), PlainPullPort: c.Int("plain-pull-port"),
			Relay: relay,
		},
		Insecure: member.insecure, Files: c.String("files"),
		Print: mode, Output: c.messagePrinter(c.logsJSON()), Version: version().String(),
	}
	cfg.Outbox.RetryFor, cfg.Outbox.GroupRetryFor = c.Duration("retry-for"), c.Duration("group-retry-for")
	if cfg.Outbox.RetryFor < 0 || cfg.Outbox.GroupRetryFor < 0 {
		return cfg, usage("--retry-for and --group-retry-for cannot be negative")
	}
	if cfg.Groups, err = parseGroups(c.StringSlice("group")); err != nil {
		return cfg, usage("--%v", err)
	}
	for _, network := range c.StringSlice("endpoints") {
		prefix, err := netip.ParsePrefix(network)
		if err != nil {
			return cfg, usage("--endpoints %s: it is written ADDRESS/BITS, such as 10.1.0.0/16", quote(network))
		}
		cfg.Cluster.Endpoints = append(cfg.Cluster.Endpoints, prefix)
	}
	return cfg, nil
}

// cleanName turns a host's name into a valid node name. The domain stays:
// web.fra.example.com and web.nyc.example.com are two nodes.
func cleanName(host string) string {
	host = strings.TrimSuffix(host, ".")
	name := strings.TrimLeft(strings.Map(func(r rune) rune {
		switch {
		case 'a' <= r && r <= 'z', 'A' <= r && r <= 'Z', '0' <= r && r <= '9', r == '_', r == '-', r == '.':
			return r
		}
		return '-'
	}, host), "-_.")
	return name[:min(len(name), codec.MaxName)]
}

// reload reads the configuration again: the handlers, and the log level and the tags unless flags
// or the environment set them. It logs and returns the error of a file that it rejects.
func (c *call) reload(a *agent.Agent, handlers *handlerSet, level *slog.LevelVar, log *slog.Logger) error {
	if a.HasIdentity() {
		a.ReloadIdentity()
	}
	path := c.String("config")
	if path == "" {
		if !a.HasIdentity() {
			log.Warn("nothing to read again: there is neither --config nor --identity")
		}
		return nil
	}
	const oldStays = "configuration not read again, the old one stays"
	again, err := c.typed.Reload(c.options)
	if err != nil {
		log.Error(oldStays, "err", err)
		return err
	}
	specs, err := configuredHandlers(again)
	if err != nil {
		log.Error(oldStays, "err", err)
		return err
	}
	if c.from["log-level"] <= fromFile {
		value := again.Settings()["log-level"].Values[0]
		if err := level.UnmarshalText([]byte(value)); err != nil {
			log.Error("log level not changed", "err", err)
		}
	}
	if c.from["tag"] <= fromFile {
		tags, err := parseTags(again.Settings()["tag"].Values)
		if err == nil {
			err = a.ReplaceTags(tags)
		}
		if err != nil {
			log.Error("tags not changed", "err", err)
		}
	}
	handlers.apply(specs)
	log.Info("configuration read again: handler, log-level and tag apply now, other keys after a restart", "config", path, "log-level", level.Level().String())
	return nil
}

// plainMessages reads --plain. Plain messages are not authenticated, so a cluster with a key rejects them by default.
func plainMessages(flag string, keyed bool) (unicast.Plain, error) {
	switch on, ok := command.ParseSwitch(flag); {
	case on, flag == "" && !keyed:
		return unicast.PlainOn, nil
	case ok, flag == "":
		return unicast.PlainOff, nil
	}
	return unicast.PlainOff, usage("--plain is %s; it can be on or off", quote(flag))
}

// printMode reads --print.
func printMode(flag string, terminal bool) (hub.Print, error) {
	switch on, ok := command.ParseSwitch(flag); {
	case on:
		return hub.PrintOn, nil
	case ok:
		return hub.PrintOff, nil
	case flag != "auto":
		return 0, usage("--print is %s; it can be auto, on or off", quote(flag))
	case terminal:
		return hub.PrintTerminal, nil
	}
	return hub.PrintLog, nil
}
