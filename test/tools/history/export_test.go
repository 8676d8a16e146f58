//go:build integration

package history

// Stray is n as one that records to r without having said there that it is up.
func (r *Recorder) Stray(n *Node) *Node { return &Node{r: r, name: n.name, instance: n.instance} }
