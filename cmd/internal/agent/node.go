package agent

import (
	"errors"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/doctor"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/preset"
	"github.com/parley-mesh/parley/unicast"
)

// Node adapts the library to api.Sender, and converts the library's errors into *api.Fault values.
type Node struct {
	Cluster *cluster.Node
	Mail    *unicast.Messenger
	Cast    *broadcast.Broadcaster

	parts        *parley.Node
	routes       routeCache
	hintSearches hintLimiter
	examiner     *doctor.Examiner
}

var _ api.Sender = (*Node)(nil)

// StartNode starts a node that only sends. Other nodes do not see it until it joins.
func StartNode(cfg cluster.Config) (*Node, error) { return startNode(parley.Config{Cluster: cfg}) }

func startNode(cfg parley.Config) (*Node, error) {
	preset.Agent(&cfg)
	n, err := parley.Start(cfg)
	if err != nil {
		return nil, err
	}
	return &Node{Cluster: n.Cluster, Mail: n.Mail, Cast: n.Broadcast, parts: n, examiner: doctor.NewExaminer(n, cfg.Cluster.Cluster)}, nil
}

func gossipPortInUse(err error) bool {
	start, ok := errors.AsType[*parley.StartError](err)
	return ok && start.Part == parley.PartCluster && sockerr.InUse(err)
}

// Close stops the node immediately, without leaving the cluster. Other nodes will list it as failed.
func (n *Node) Close() error {
	n.examiner.Close()
	return n.parts.Close()
}
