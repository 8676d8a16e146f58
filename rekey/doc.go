// Package rekey changes the gossip keys of a whole cluster while it runs. Its core type is
// [Keys].
//
//	security, err := cluster.LoadSecurity("node1")
//	node, err := cluster.Start(cluster.Config{Security: security})
//	mail, err := unicast.Listen(node, mux, unicast.Config{})
//	keys, err := rekey.Open(node, mail, security.Keys, nil)
//	defer keys.Close()
//	id, report, err := keys.Rotate(ctx)
//
// Each node has a ring of keys. It seals gossip with the first and opens it with any. A
// rotation has three steps, each completed on all nodes before the next: add the new key, use
// it, remove the old one. A step that could lock out a live node is rejected. Before a node
// uses or removes a key it also asks other members, so that one compromised node cannot lock
// it out.
//
// Keys travel between authenticated nodes, so the cluster needs identities. Each node's policy
// decides which nodes may change its keys, as for a request on [Topic].
//
// A node that was down during a rotation rejoins by its certificate and fetches the keys by
// itself. Every node needs a Keys, embedded ones too: a live node that does not answer blocks
// all rotations. Package parley opens one.
//
// Leaves take part like members, and may start a rotation. They are asked as witnesses only where
// there are fewer than three other members, and never by a leaf that catches up.
package rekey
