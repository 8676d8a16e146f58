//go:build integration

package history

// Stray returns a copy of n that records to r, although r has no record of the node starting.
func (r *Recorder) Stray(n *Node) *Node { return &Node{r: r, name: n.name, instance: n.instance} }
