package api

// PathIdentityFeed streams an IdentityFeed immediately and after each change. The agent withholds the feed while it may
// have missed a revocation.
const PathIdentityFeed = "/v1/identity/feed"

// IdentityFeed passes the agent's trust state to other processes that use the same identity. They cannot rely on the
// identity files, which the agent cannot update if they are read-only. All of the state is signed, and none of it is
// secret.
type IdentityFeed struct {
	Revoked []byte `json:"revoked,omitempty"` // the published revocation lists
	Charter []byte `json:"charter,omitempty"` // includes the members' certificates and the agent's latest certificate
}
