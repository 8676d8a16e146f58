package command

import (
	"context"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/wiring"
)

const (
	AgentHeading = "Local agent and settings"
	JoinHeading  = "Without a local agent"
)

// These flags select the sources of the other flags' values.
const (
	configFlag  = "config"
	contextFlag = "context"
)

// Config declares --config. Its value is [Invocation.ConfigPath].
func (f *Flags) Config() Flag[string] {
	return f.String(new(string), configFlag, "read flag values from the TOML `FILE`").Global()
}

// JSON declares --json. With it, a failure is printed as JSON too.
func (f *Flags) JSON(field *bool) Flag[bool] {
	json := f.Bool(field, "json", "print JSON, one object per line").Alias("j").Global()
	json.d.selectsJSON = true
	return json
}

func (f *Flags) Timeout(field *time.Duration) Flag[time.Duration] {
	return f.Duration(field, "timeout", "give up after `TIME`").Alias("T").Default(5 * time.Second).Global()
}

// Seeds declares a repeatable flag for seeds. One value may hold several.
func (f *Flags) Seeds(field *[]string, name, usage string) Flag[[]string] {
	seeds := f.List(field, name, usage)
	seeds.d.normalize = func(value string) ([]string, error) {
		all, err := ParseSeeds(value)
		if err != nil {
			return nil, fmt.Errorf("--%s: %w", name, err)
		}
		return all, nil
	}
	return seeds
}

func (f *Flags) Cluster(field *string, usage string) Flag[string] {
	cluster := f.String(field, "cluster", usage).Global()
	cluster.d.normalize = func(value string) ([]string, error) {
		if value != "" && value != wiring.NoClusterName && codec.ValidName(value) != nil {
			return nil, cluster.d.invalid(value, nameRule)
		}
		return []string{value}, nil
	}
	return cluster
}

func (f *Flags) Profile(field *string, usage string) Flag[string] {
	return f.String(field, "profile", usage).Default("lan").Choices(profiles...).Global()
}

var profiles = []string{"lan", "wan", "local"}

// AgentOptions select the local agent. Their flags include --config and --context.
type AgentOptions struct {
	Agent, Socket         string
	AgentFrom, SocketFrom Source
}

func (o *AgentOptions) Flags(f *Flags) {
	f.Config().Heading(AgentHeading)
	f.agent(&o.Agent).Source(&o.AgentFrom)
	f.socket(&o.Socket).Source(&o.SocketFrom)
	f.String(new(string), contextFlag, "use the connection settings that \"parley context add\" saved as `NAME`").
		Global().Heading(AgentHeading).Complete(CompleteContexts)
}

func (f *Flags) agent(field *string) Flag[string] {
	return f.String(field, "agent", "`NAME` of the local agent to use if several are running").
		Alias("a").Global().Heading(AgentHeading).Complete(completeAgents)
}

func (f *Flags) socket(field *string) Flag[string] {
	return f.String(field, "socket", "`PATH` of the local agent's control socket").Alias("s").Global().Heading(AgentHeading)
}

func completeAgents(context.Context, *Invocation) (names []string) {
	agents, _ := socket.Agents()
	for _, a := range agents {
		names = append(names, a.Name)
	}
	return names
}

type GossipOptions struct {
	Identity, Cluster, KeyFile, Key, Profile string
	DialOptions
	IdentityFrom, KeyFileFrom, KeyFrom Source
	Insecure                           bool // declared by each command, with its own help text
}

const (
	identityUsage = "`DIRECTORY` with the node's identity, whose certificate proves its name and cluster"
	clusterUsage  = "`NAME` of the cluster, the same on all nodes; nodes of other clusters are ignored. With --insecure, an agent that other machines can reach needs one, or - for none (default: the cluster of --identity, or none)"
	keyFileUsage  = "`FILE` with the base64 gossip key from \"parley keygen\", for a cluster without identities"
	profileUsage  = "`NAME` of the gossip timing profile, the same on all nodes: lan, wan or local"
)

func (o *GossipOptions) FlagsUnder(f *Flags, security, cluster string) {
	f.String(&o.Identity, "identity", identityUsage).Global().Heading(security).Source(&o.IdentityFrom)
	f.Cluster(&o.Cluster, clusterUsage).Heading(cluster)
	f.String(&o.KeyFile, "key-file", keyFileUsage).Alias("k").Global().Heading(security).Source(&o.KeyFileFrom)
	f.String(&o.Key, "key", "the gossip `KEY`, only as PARLEY_KEY or in the configuration file; on the command line, use --key-file").
		Global().Heading(security).Source(&o.KeyFrom)
	f.Profile(&o.Profile, profileUsage).Heading(cluster)
}

// JoinOptions let a command work without a local agent, as a temporary node.
type JoinOptions struct {
	Join     []string // seeds; if empty, the local agent is used
	JoinFrom Source
	Verbose  bool
	GossipOptions
}

func (o *JoinOptions) Flags(f *Flags) {
	f.join(&o.Join).Source(&o.JoinFrom)
	f.Bool(&o.Verbose, "verbose", "with --join: show the log of the temporary node").Heading(JoinHeading)
	f.insecure(&o.Insecure)
	o.FlagsUnder(f, JoinHeading, JoinHeading)
	o.DialFlags(f, JoinHeading)
}

func (f *Flags) join(field *[]string) Flag[[]string] {
	return f.Seeds(field, "join", "join through the seed at `HOST:PORT` as a temporary node, for this call only; repeatable").Heading(JoinHeading)
}

func (f *Flags) insecure(field *bool) Flag[bool] {
	return f.Bool(field, "insecure", "join other machines or users without an --identity; peers are not authenticated, and messages are not encrypted").Dangerous().
		Heading(JoinHeading)
}
