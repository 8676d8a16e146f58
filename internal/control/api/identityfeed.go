package api

// PathIdentityFeed streams an IdentityFeed: at once, and after each change. The agent sends none while it may have missed
// a revocation.
const PathIdentityFeed = "/v1/identity/feed"

// IdentityFeed is what an agent knows beyond the files of its identity, which may be read-only. It is for the processes
// that use the same identity. All of it is signed, and nothing is secret.
type IdentityFeed struct {
	Revoked []byte `json:"revoked,omitempty"` // the published revocation lists
	Charter []byte `json:"charter,omitempty"` // with the certificates of the members, and the agent's latest
}
