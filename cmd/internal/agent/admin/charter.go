package admin

import (
	"crypto/sha256"
	"fmt"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/trust"
)

// MaxCharterCall is the largest JSON body of a CharterCall, in bytes.
const MaxCharterCall = charter.MaxBundle/3*4 + 1024

type CharterStep string

// The steps, in the order in which a command performs them.
const (
	StepIdentify CharterStep = "identify" // the node proves its name and returns its local charter, without contacting others
	StepRead     CharterStep = "read"     // the node queries the issuers
	// In StepPublish the node distributes the signed charter to all members. If the call has no charter, the node only
	// queries them.
	StepPublish CharterStep = "publish"
)

type CharterCall struct {
	Step   CharterStep `json:"step"`
	Nonce  string      `json:"nonce,omitempty"`  // for StepIdentify
	Signed []byte      `json:"signed,omitempty"` // for StepPublish; contains secrets
}

// Challenge returns the message that the node signs in StepIdentify. Its prefix distinguishes it from everything else
// that a node's key signs.
func (c CharterCall) Challenge() []byte {
	return fmt.Appendf(nil, "parley publisher 1\n%x", sha256.Sum256([]byte(c.Nonce)))
}

// CharterAnswer is a node's reply to a CharterCall. It contains no secrets.
type CharterAnswer struct {
	trust.Survey
	Proof   []byte `json:"proof,omitempty"`   // the signature of the challenge
	Revoked []byte `json:"revoked,omitempty"` // the published revocation lists

	OutboxAt string `json:"outbox_at,omitempty"` // for StepRead: the nodes that store the cluster's shared outbox
}
