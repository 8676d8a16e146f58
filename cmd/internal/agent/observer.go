package agent

import (
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

// Directory returns the temporary node's view of the cluster's services.
// A temporary node cannot offer any, since other nodes do not list it.
func (c *Temporary) Directory() *ObserverDirectory { return &ObserverDirectory{c.Cluster} }

type ObserverDirectory struct{ *cluster.Node }

func (*ObserverDirectory) Advertise(service, _ string) error {
	return api.NewFault(api.CodeUsage, "", "offering "+display.Word(service)+" failed: --join creates a temporary node, which other nodes do not see; "+
		`offering a name requires a running agent, so start one with "parley agent --join ADDRESS"`, nil)
}
