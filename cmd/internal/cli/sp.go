package cli

import (
	"context"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/spcat"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/sp"
)

func spCommand() *command.Command {
	c := spcat.SPCommand(spHost{})
	for _, name := range []string{"addr", "survey", "expose", "bridge"} {
		c.Folded = append(c.Folded, command.Fold{Name: name, Command: name})
	}
	return c
}

// spHost connects the commands of package spcat to the cluster.
type spHost struct{}

func (spHost) Version() string { return "parley " + version().String() }

func (spHost) WithNode(ctx context.Context, c *command.Invocation, cluster spcat.Cluster, do func(context.Context, sp.Node) error) error {
	return clusterOf(cluster).directory(ctx, c, do)
}

func (spHost) Offers(ctx context.Context, c *command.Invocation, cluster spcat.Cluster, role string) (offers []spcat.Offer) {
	for _, m := range clusterOf(cluster).membersToComplete(ctx, c) {
		offers = append(offers, offersOf(m, role)...)
	}
	return offers
}

func (spHost) Body(c *command.Invocation, at int, file string) ([]byte, error) {
	return messageBody(c, at, file)
}

func clusterOf(cluster spcat.Cluster) *clusterOptions {
	return &clusterOptions{localOptions{AgentOptions: cluster.AgentOptions}, cluster.JoinOptions}
}

func offersOf(m api.Member, role string) (offers []spcat.Offer) {
	for _, e := range endpoints(m) {
		if m.Status == "alive" && e.Role != "" && (role == "" || e.Role == role) {
			offers = append(offers, spcat.Offer{Node: m.Name, Name: strings.TrimSuffix(e.Service, "/"+e.Role)})
		}
	}
	return offers
}
