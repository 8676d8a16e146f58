package parley

import "github.com/parley-mesh/parley/cluster"

// The types of shared state. Package cluster describes them.
type (
	State         = cluster.State      // data that nodes keep equal by merging
	Shared        = cluster.Shared     // a State that a node shares
	Map[V any]    = cluster.Map[V]     // keys and values, of which the last write wins
	MapOptions    = cluster.MapOptions // what lets a Map forget keys
	Change[V any] = cluster.Change[V]  // what Map.Watch yields
)

// Share keeps state equal to those that other nodes share under the same name. They are eventually consistent, and
// no lock. Guarantees and errors are those of [cluster.Node.Share].
//
// Call it before [Node.Run], and [cluster.Shared.Synced] in the function given to Run.
func (n *Node) Share(name string, state State) (*Shared, error) { return n.Cluster.Share(name, state) }

// ShareMap is [Node.Share] for a map in which the last write of each key wins. Its values must suit encoding/json.
func ShareMap[V any](n *Node, name string) (*Map[V], error) {
	return cluster.ShareMap[V](n.Cluster, name)
}

// ShareMapWith is [ShareMap] for a map whose keys go with their owner, or at a maximum age; see [cluster.MapOptions].
func ShareMapWith[V any](n *Node, name string, options MapOptions) (*Map[V], error) {
	return cluster.ShareMapWith[V](n.Cluster, name, options)
}
