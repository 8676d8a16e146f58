package admin

import (
	"crypto/sha256"
	"fmt"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/trust"
)

// MaxCharterCall is the largest JSON body of a CharterCall, in bytes.
const MaxCharterCall = charter.MaxBundle/3*4 + 1024

// CharterStep is what an authority wants of a node.
type CharterStep string

// The steps, in their order.
const (
	StepIdentify CharterStep = "identify" // prove your name, and tell what you know without asking anybody
	StepRead     CharterStep = "read"     // ask the issuers
	StepPublish  CharterStep = "publish"  // bring the charter to all members; without one, only ask them
)

// CharterCall is one step of a command of the authority.
type CharterCall struct {
	Step   CharterStep `json:"step"`
	Nonce  string      `json:"nonce,omitempty"`  // of StepIdentify
	Signed []byte      `json:"signed,omitempty"` // of StepPublish; a secret
}

// Challenge returns what the node signs at StepIdentify. It can pass for nothing else that a node's key signs.
func (c CharterCall) Challenge() []byte {
	return fmt.Appendf(nil, "parley publisher 1\n%x", sha256.Sum256([]byte(c.Nonce)))
}

// CharterAnswer answers a CharterCall. It has no secret.
type CharterAnswer struct {
	trust.Survey
	Proof   []byte `json:"proof,omitempty"`   // the signature of the challenge
	Revoked []byte `json:"revoked,omitempty"` // the published revocation lists

	OutboxAt string `json:"outbox_at,omitempty"` // of StepRead: the host or the servers of the cluster's shared outbox
}
