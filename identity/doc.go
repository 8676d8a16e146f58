// Package identity authenticates nodes. The cluster's authority signs a certificate for each
// node, with the node's name in it.
//
//	authority, err := identity.NewAuthority("shop", identity.AuthorityConfig{})
//	err = authority.Save("ca")                                  // ca.crt, ca.key
//	_, err = authority.Issue("node1", "node1", identity.Leaf{}) // a directory for node1
//
//	id, err := identity.Load("node1")
//	config := id.TLS()                    // mutual TLS, for connections
//	seal, err := id.Seal("purpose", body) // a signature, for messages that others pass on
//
// # Certificates
//
// Certificates are plain X.509, so any PKI can issue them. A node's certificate needs:
//   - an Ed25519 or ECDSA P-256 key
//   - the extended key usages for clients and servers
//   - one URI parley://CLUSTER/NODE among its alternative names, in the manner of SPIFFE
//   - its direct issuer in ca.crt; chains are not followed
//
// Organizational units of the form KEY=VALUE are certified tags, which policies can match.
//
// # The directory
//
//	ca.crt      the trusted authorities; several while one replaces another
//	node.crt    the node's certificate
//	node.key    its private key, unencrypted and not accessible to other users
//	gossip.key  optional: the gossip keys, see package cluster
//	revoked     optional: nodes and certificates to reject
//	revoked.signed  optional: more of those, from Authority.SignRevoked; a node stores what the cluster has
//	policy      optional: which nodes may send what; without it, everything is allowed
//	trust       written by the node, in a cluster with invitations: the renewed certificate, the gossip key,
//	            and what the authority has published. It takes the place of node.crt and gossip.key
//
// Replace files by renaming, so that no node reads half of one. If revoked or policy is empty,
// or vanishes while the node runs, that is an error and the last contents still apply. To
// revoke nobody, leave a comment in the file.
//
// Mistakes that do not keep the directory from loading, such as a policy line that can never
// match, are in [Identity.Warnings]. A cluster.Node logs them.
//
// # For sibling packages
//
// This package only answers questions about keys and names. Package sp enforces the answers
// for connections, cluster for gossip, and unicast for messages.
//
// Names that are marked as deprecated exist for Parley's other packages. They keep working, and each says what
// a program uses in its place.
package identity
