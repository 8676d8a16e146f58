// Package spcat implements the commands for plain SP (nanomsg and NNG) sockets on top of package sp: "parley sp",
// which is compatible with nngcat and nanocat, and "survey", "expose" and "bridge".
//
// In "parley sp", the selected role opens the socket (roles.go). A loop then sends the [Input] and prints the
// messages that an [Intake] receives (loops.go). An address can be a service name in the cluster, which is resolved
// through the [Host] that package cli provides.
package spcat

import (
	"context"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/sp"
)

// Host provides the parts of package cli that these commands need.
type Host interface {
	Version() string

	// WithNode calls do with the service directory of the local agent or, with --join, of a temporary node. Advertised
	// services stay registered until do returns.
	WithNode(ctx context.Context, c *command.Invocation, cluster Cluster, do func(context.Context, sp.Node) error) error

	// Offers returns the names that live members offer in role, or in any role if role is empty. It is for shell
	// completion, and returns nil on error.
	Offers(ctx context.Context, c *command.Invocation, cluster Cluster, role string) []Offer

	// ExposePort runs "expose" for a program that does not speak SP.
	ExposePort(ctx context.Context, c *command.Invocation, agent command.AgentOptions, groups []string) error

	// Body returns a message's body: the argument at index at, the file, or standard input.
	Body(c *command.Invocation, at int, file string) ([]byte, error)
}

type Cluster struct {
	command.AgentOptions
	command.JoinOptions
}

func (o *Cluster) Flags(f *command.Flags) {
	o.AgentOptions.Flags(f)
	o.JoinOptions.Flags(f)
}

type Offer struct{ Node, Name string }

func completeNames(host Host, cluster *Cluster) command.Completer {
	return func(ctx context.Context, c *command.Invocation) (names []string) {
		for _, offer := range host.Offers(ctx, c, *cluster, "") {
			name := offer.Name
			if strings.HasPrefix(c.Word, "parley:") {
				name = "parley://" + offer.Node + "/" + name
			}
			names = append(names, name)
		}
		return names
	}
}
