package cli

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/cmd/internal/agent/mapset"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// agentConfig validates the flags and the configuration file, and loads the node's credentials. A missing identity is
// created only after all other checks have passed.
func (o *agentOptions) agentConfig(ctx context.Context, c *command.Invocation) (cfg agent.Config, err error) {
	level := new(slog.LevelVar)
	log, err := o.agentLog(c, level)
	if err != nil {
		return cfg, err
	}
	if err := o.takeInvitation(c); err != nil {
		return cfg, err
	}
	if o.setup && !o.canCreateIdentity() {
		return cfg, o.explainSetupWithoutInvitation()
	}
	if err := o.setDefaultDirs(); err != nil {
		return cfg, err
	}
	if !o.lacksIdentity() {
		member, err := o.openMembership(ctx, c, log)
		if err != nil {
			return cfg, err
		}
		return o.configOf(c, member, log, level)
	}
	planned, err := o.planMembership()
	if err != nil {
		return cfg, err
	}
	if err := o.checkNodeIsNew(c, planned); err != nil {
		return cfg, err
	}
	if cfg, err = o.configOf(c, planned, log, level); err != nil || o.check {
		return cfg, err
	}
	if err := cfg.Check(); err != nil {
		return cfg, err
	}
	made, err := o.openMembership(ctx, c, log)
	cfg.Cluster.Name, cfg.Cluster.Cluster, cfg.Cluster.Security = made.name, made.cluster, made.security
	return cfg, err
}

func (o *agentOptions) configOf(c *command.Invocation, member membership, log *slog.Logger, level *slog.LevelVar) (cfg agent.Config, err error) {
	cfg = agent.Config{
		Join: o.join, Version: version().String(), Socket: o.socket, ReadyFile: o.readyFile, Files: o.files,
		Output: messagePrinter(c, o.logsJSON(), api.MaxMessage), Grace: o.grace, Notice: c.Notice, LogLevel: level,
		Invited: member.planned || isInvited(o.Identity),
	}
	cfg.Started = func(info api.Info) { o.banner(c, info, log) }
	cfg.Joined = func(info api.Info) { o.bannerAfterJoin(c, info) }
	if err := o.readCluster(member, &cfg, log); err != nil {
		return cfg, err
	}
	if err := o.readMail(&cfg); err != nil {
		return cfg, err
	}
	cfg.Print, err = printMode(o.print, terminal.IsTerminal(c.Stdout))
	if err != nil {
		return cfg, err
	}
	cfg.Groups, err = parseGroups(o.group)
	if err != nil {
		return cfg, usage("--%v", err)
	}
	cfg.Maps, err = mapset.ParseSpecs(o.maps)
	if err != nil {
		return cfg, usage("--map: %v", err)
	}
	cfg.Handlers, err = configuredHandlers(c)
	if err != nil {
		return cfg, err
	}
	cfg.EventHandlers, err = configuredEventHandlers(c)
	if err != nil {
		return cfg, err
	}
	if o.socketGroup != "" {
		if cfg.SocketGroup, err = socket.LookupGroup(o.socketGroup); err != nil {
			return cfg, usage("--socket-group: %v", err)
		}
	}
	cfg.Ports, err = configuredPorts(c)
	if err != nil {
		return cfg, err
	}
	if o.graceFrom.Given() && o.grace <= 0 {
		return cfg, usage("--grace is %v; it must be positive", o.grace)
	}
	if o.retryForFrom.Given() && o.retryFor <= 0 || o.groupRetryForFrom.Given() && o.groupRetryFor <= 0 {
		return cfg, usage("--retry-for and --group-retry-for must be positive; use 1ms to give a failing message two attempts")
	}
	if o.keepResultsFrom.Given() && o.keepResults <= 0 {
		return cfg, usage("--keep-results is %v; it must be positive", o.keepResults)
	}
	cfg.Outbox = outbox.Config{RetryFor: o.retryFor, GroupRetryFor: o.groupRetryFor, KeepResults: o.keepResults}
	cfg.OutboxAt = o.outboxServers()
	if c.ConfigPath != "" {
		cfg.Reread = func() (agent.Settings, error) { return rereadConfig(c) }
	}
	return cfg, o.readHTTP(c, &cfg)
}

func (o *agentOptions) outboxServers() string {
	return replication.Normalize(strings.Join(o.outboxAt, ","))
}

func (o *agentOptions) readCluster(member membership, cfg *agent.Config, log *slog.Logger) error {
	name, err := o.nodeName(member)
	if err != nil {
		return err
	}
	tags, err := parseTags(o.tag)
	if err != nil {
		return err
	}
	cfg.HostNamed = o.name == "" && member.name == ""
	cfg.Cluster = cluster.Config{
		Name: name, Cluster: member.cluster, Bind: o.bind, Advertise: o.advertise, MTU: o.mtu, Proxy: o.Proxy,
		Profile: cluster.Profile(o.Profile), Key: member.key, Security: member.security, Insecure: member.insecure, Tags: tags,
		RetryJoin: o.retryJoin, DataDir: o.dataDir, Logger: log,
		SeedCommand: seedCommands(slices.Concat(o.join, o.retryJoin)),
	}
	for _, network := range o.endpoints {
		prefix, err := netip.ParsePrefix(network)
		asDomain := cluster.Config{Name: "any", EndpointDomains: []string{network}}
		switch {
		case err == nil:
			cfg.Cluster.Endpoints = append(cfg.Cluster.Endpoints, prefix)
		case strings.Contains(network, ".") && asDomain.Check() == nil:
			cfg.Cluster.EndpointDomains = append(cfg.Cluster.EndpointDomains, network)
		default:
			return usage("invalid --endpoints %s; use ADDRESS/BITS, such as 10.1.0.0/16, or a domain with a dot, such as example.com", quote(network))
		}
	}
	return o.readLeaves(&cfg.Cluster)
}

func (o *agentOptions) nodeName(member membership) (string, error) {
	name := o.name
	switch {
	case member.name == "":
	case name != "" && name != member.name:
		verb := "issue"
		if isInvited(o.Identity) {
			verb = "invite"
		}
		return "", refused(nil, `--name is %s, but the identity in %s is for %s; omit --name, or create an identity for that name with "parley ca %s %s"`,
			quote(name), o.Identity, member.name, verb, name)
	default:
		name = member.name
	}
	if name == "" {
		host, err := os.Hostname()
		if err != nil {
			return "", usage("cannot read the host name: %v; set a node name with --name", err)
		}
		name = cleanName(host)
		if name == "" {
			return "", usage("the host name %s is not a valid node name; set one with --name", quote(host))
		}
	}
	if err := codec.ValidName(name); err != nil {
		return "", usage("--name: %v", err)
	}
	return name, nil
}

// readMail sets cfg.Mail. The credentials in cfg.Cluster must already be set.
func (o *agentOptions) readMail(cfg *agent.Config) error {
	plain, err := plainMessages(o.plain, cfg.Cluster.Key != nil || o.Identity != "")
	if err != nil {
		return err
	}
	relay := unicast.RelayOn
	if on, ok := command.ParseSwitch(o.relay); !ok {
		return usage("--relay is %s; use on or off", quote(o.relay))
	} else if !on {
		relay = unicast.RelayOff
	}
	cfg.Mail = unicast.Config{
		RepPort: o.repPort, PullPort: o.pullPort, Relay: relay,
		Plain: plain, PlainRepPort: o.plainRepPort, PlainPullPort: o.plainPullPort,
	}
	return cmp.Or(
		checkPort("rep-port", o.repPort), checkPort("pull-port", o.pullPort),
		checkPort("plain-rep-port", o.plainRepPort), checkPort("plain-pull-port", o.plainPullPort),
	)
}

func checkPort(flag string, port int) error {
	if port < 0 || port > 65535 {
		return usage("--%s is %d; use a port from 1 to 65535, or 0 for any free port", flag, port)
	}
	return nil
}

// cleanName turns a host name into a valid node name. It keeps the domain, so that web.fra.example.com and
// web.nyc.example.com remain distinct.
func cleanName(host string) string {
	host = strings.TrimSuffix(host, ".")
	name := strings.TrimLeft(strings.Map(func(r rune) rune {
		switch {
		case 'a' <= r && r <= 'z', 'A' <= r && r <= 'Z', '0' <= r && r <= '9', r == '_', r == '-', r == '.':
			return r
		}
		return '-'
	}, host), "-_.")
	return name[:min(len(name), valid.MaxName)]
}

func rereadConfig(c *command.Invocation) (s agent.Settings, err error) {
	var fresh agentOptions
	again, err := c.Reload(&fresh)
	if err != nil {
		return s, err
	}
	s.Handlers, err = configuredHandlers(again)
	if err != nil {
		return s, err
	}
	s.EventHandlers, err = configuredEventHandlers(again)
	if err != nil {
		return s, err
	}
	s.Ports, err = configuredPorts(again)
	if err != nil {
		return s, err
	}
	s.Maps, err = mapset.ParseSpecs(fresh.maps)
	if err != nil {
		return s, usage("map: %v", err)
	}
	s.LogLevel, err = parseLogLevel(fresh.logLevel)
	if err != nil {
		return s, err
	}
	s.Tags, err = parseTags(fresh.tag)
	if err != nil {
		return s, err
	}
	atStart := c.Settings()
	for key, now := range again.Settings() {
		if key != "log-level" && key != "tag" && key != "map" && !slices.Equal(now.Values, atStart[key].Values) {
			s.NeedRestart = append(s.NeedRestart, key)
		}
	}
	slices.Sort(s.NeedRestart)
	return s, nil
}

// plainMessages parses --plain. Plain messages are not authenticated, so a cluster with a key or identities rejects
// them by default.
func plainMessages(flag string, keyed bool) (unicast.Plain, error) {
	switch on, ok := command.ParseSwitch(flag); {
	case on, flag == "" && !keyed:
		return unicast.PlainOn, nil
	case ok, flag == "":
		return unicast.PlainOff, nil
	}
	return unicast.PlainOff, usage("--plain is %s; use on or off", quote(flag))
}

func printMode(flag string, terminal bool) (hub.Print, error) {
	switch on, ok := command.ParseSwitch(flag); {
	case on:
		return hub.PrintOn, nil
	case ok:
		return hub.PrintOff, nil
	case flag != "auto":
		return 0, usage("--print is %s; use auto, on or off", quote(flag))
	case terminal:
		return hub.PrintTerminal, nil
	}
	return hub.PrintOff, nil
}
