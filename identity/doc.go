// Package identity provides the certificates, revocation lists and access control policies of a secured cluster. The
// cluster's certificate authority (CA) issues each node an X.509 certificate that contains the node's name, and nodes
// authenticate each other with mutual TLS (mTLS).
//
// The main names are:
//   - [Load] reads the directory that "parley ca issue" or an invitation has filled, and returns the node's [Identity].
//   - [Identity.TLS] returns an mTLS configuration, and [Identity.Peer] identifies the [Peer] of a connection.
//   - [Identity.Seal] signs a message, and [Identity.Open] verifies it.
//   - [Identity.Allows] checks an operation against the policy (ACL).
//   - [Identity.Reload] picks up a new certificate, revocation list or policy.
//   - [PeerError] reports why authentication failed.
//
// For example:
//
//	id, err := identity.Load("node1")
//	config := id.TLS()                    // mTLS, for connections
//	seal, err := id.Seal("purpose", body) // a signature, for messages that other nodes forward
//
// # Certificates
//
// Certificates are standard X.509, so any PKI can issue them. A node's certificate must have:
//   - an Ed25519 or ECDSA P-256 key
//   - the extended key usages for both client and server authentication
//   - one SPIFFE-style URI, parley://CLUSTER/NODE, among its subject alternative names
//   - its direct issuer in ca.crt, because certificate chains are not followed
//
// Organizational units of the form KEY=VALUE are certified tags, which policies can match.
//
// # The identity directory
//
//	ca.crt          the trusted CA certificates; more than one during a CA rotation
//	node.crt        the node's certificate
//	node.key        the node's private key, unencrypted and inaccessible to other users
//	gossip.key      optional: the gossip keys; see package cluster
//	revoked         optional: the nodes and certificates to reject
//	revoked.signed  optional: further revocations from "parley ca revoke"; a node stores the
//	                cluster's signed lists here
//	policy          optional: which nodes may send what; without this file, everything is allowed
//	trust           written by the node in a cluster that uses invitations: the renewed certificate,
//	                the gossip key and the data published by the CA; supersedes node.crt and gossip.key
//
// Replace files atomically by renaming, so that a node never reads a partial file. If the revoked or policy file is
// empty, or is deleted while the node is running, the node reports an error and keeps using the previous contents. To
// revoke nothing, leave a comment in the file.
//
// [Identity.Warnings] reports mistakes that do not prevent the directory from loading, such as a policy line that can
// never match. A cluster.Node logs these warnings.
//
// # Enforcement
//
// This package verifies keys and names and evaluates policies, but does not enforce the results. Package sp enforces
// them for connections, package cluster for gossip, and package unicast for messages.
package identity
