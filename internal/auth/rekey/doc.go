// Package rekey rotates the gossip encryption keys of a running cluster without downtime.
//
// The main names are:
//   - [Keys] manages the keys of all nodes. Every secured parley.Node has one.
//   - [Keys.Rotate] replaces the key on every live node.
//   - [Keys.Add], [Keys.Use] and [Keys.Remove] perform the individual steps of a rotation.
//   - [Keys.List] returns a [Report] of each node's keys.
//   - [LockoutError] and [RevocationError] explain why a change was rejected.
//
// This package changes keys only in clusters with manually issued certificates. In a cluster created by "parley init" or
// converted by "parley ca adopt", the CA sets the gossip key.
//
// # How rotation works
//
// Each node has a keyring. It encrypts gossip with the first (primary) key, and decrypts with any key in the ring. A
// rotation has three steps, each of which completes on all nodes before the next begins: add the new key, make it the
// primary key, and remove the old key. A step that could lock out a live node is rejected. Before a node uses or removes
// a key, it also checks with other members, so that a single compromised node cannot lock it out.
//
// A node that was down during a rotation rejoins using its certificate and fetches the keys automatically. A live node
// that does not respond blocks all rotations, as does a program that embeds only package cluster.
//
// Leaves take part like members and may start a rotation. A node that verifies its keys with others asks leaves only if
// there are fewer than three other members. A leaf that is catching up never asks other leaves.
//
// # Access control
//
// Keys are transferred only between authenticated nodes, so the cluster must use certificates. Each node's policy
// determines which nodes may change its keys, treating a change as a request on "$keys".
package rekey
