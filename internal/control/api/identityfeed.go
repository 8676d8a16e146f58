package api

// PathIdentityFeed streams an IdentityFeed immediately and after each change. The agent sends none while it may have
// missed a revocation.
const PathIdentityFeed = "/v1/identity/feed"

// IdentityFeed is the agent's trust state that may be missing from its identity files, which can be read-only. It is
// for other processes that use the same identity. All of it is signed, and none of it is secret.
type IdentityFeed struct {
	Revoked []byte `json:"revoked,omitempty"` // the published revocation lists
	Charter []byte `json:"charter,omitempty"` // includes the members' certificates and the agent's latest
}
