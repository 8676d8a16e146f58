package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/middlebox"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

func contextErrAfter(ctx context.Context, err error) error {
	cause := contextErr(ctx)
	if cause != nil && errors.As(err, new(*middlebox.StallError)) {
		return &middlebox.StallError{Err: cause}
	}
	return cause
}

func explainExchange(id *identity.Identity, dialErr, err error) error {
	if dialErr != nil {
		return mlnet.Cause(dialErr)
	}
	text := err.Error()
	// memberlist returns only text, such as "failed to join ADDRESS: REASON".
	if _, after, found := strings.Cut(text, "failed to join "); found {
		if _, reason, found := strings.Cut(after, ": "); found {
			text = strings.TrimSpace(reason)
		}
	}
	if reason, found := strings.CutPrefix(text, "remote error: "); found {
		return explainRejection(id, reason)
	}
	if strings.HasSuffix(text, "EOF") || sockerr.MentionsBrokenConn(text) {
		return ErrHungUp
	}
	return fmt.Errorf("responded, but not as a Parley node: %s", text)
}

func explainRejection(id *identity.Identity, text string) error {
	switch {
	case strings.Contains(text, mlnet.TextKeyed):
		return fmt.Errorf("responded, but %w: it uses a key, and this node has none", ErrKeyMismatch)
	case strings.Contains(text, mlnet.TextCertified):
		return &CertificateError{Reason: "responded, but requires a certificate, and this node has none", Remedy: firstIdentity}
	case strings.Contains(text, mlnet.TextRejected):
		_, why, _ := strings.Cut(text, mlnet.TextRejected)
		var cause, reason error
		for known, meant := range identityErrors {
			if strings.HasPrefix(why, known.Error()) {
				cause, reason = known, meant
			}
		}
		return &CertificateError{
			Reason: fmt.Sprintf("rejects this node's certificate: %.500q", why),
			Remedy: remedy(id, errors.Join(cause, reason)), Err: reason,
		}
	}
	return fmt.Errorf("responded, but rejected the connection: %.200q", text)
}

// identityErrors maps each rejection reason that a peer may send to the error that this node reports for it.
var identityErrors = map[error]error{
	identity.ErrNoCertificate: identity.ErrNoCertificate,
	identity.ErrStranger:      identity.ErrStranger,
	identity.ErrOtherCluster:  identity.ErrOtherCluster,
	identity.ErrExpired:       identity.ErrExpired,
	identity.ErrNotYetValid:   identity.ErrNotYetValid,
	identity.ErrRevoked:       identity.ErrRevoked,
	identity.ErrNotANode:      identity.ErrNotANode,
	charter.ErrCAExpired:      charter.ErrCAExpired,
	charter.ErrUnknownGrant:   identity.ErrStranger,
	charter.ErrUnknownIssuer:  identity.ErrStranger,
	charter.ErrForged:         identity.ErrStranger,
}

const (
	issue  = `"parley ca issue NAME"`
	invite = `"parley ca invite NAME"`

	// firstIdentity is the remedy for a node without an identity. It lists both commands, because such a node cannot
	// know whether the cluster uses invitations.
	firstIdentity = "create one with " + invite + " or " + issue
)

// hasCharter reports whether id's cluster uses a charter, even if the node has lost its copy.
func hasCharter(id *identity.Identity) bool {
	return id != nil && (friend.Of(id).Charter.State().Exists() || charter.IsNodeCert(id.Certificate()))
}

func identityCommand(id *identity.Identity) string {
	if hasCharter(id) {
		return invite
	}
	return issue
}

// remedy returns advice for fixing a rejected certificate. id is this node's identity, or nil.
func remedy(id *identity.Identity, err error) string {
	switch {
	case errors.Is(err, identity.ErrOtherCluster):
		return "use a seed that belongs to the same cluster"
	case errors.Is(err, identity.ErrNotYetValid):
		return "synchronize the clocks of both nodes"
	case hasCharter(id) && errors.Is(err, identity.ErrExpired):
		return `check the clocks of both nodes. An invited node renews its certificate automatically while an issuer is running. Run "parley doctor" on that node to see why it has not`
	case hasCharter(id) && (errors.Is(err, charter.ErrUnknownGrant) || errors.Is(err, charter.ErrUnknownIssuer)):
		// Do not suggest a new invitation, which would not help a node whose charter is out of date.
		return `if both nodes have the same CA, one has an outdated charter, so run "parley ca sync --join ADDRESS" for each`
	case hasCharter(id):
		return "if the rejected node belongs to this cluster, give it a new identity with " + invite
	case errors.Is(err, charter.ErrCAExpired):
		return `check the clocks of both nodes, then replace the CA: create a new one with "parley ca init --dir DIRECTORY"`
	case errors.Is(err, identity.ErrStranger):
		return "issue both certificates from the same CA with " + issue
	case errors.Is(err, identity.ErrRevoked):
		return "issue a new certificate with " + issue + ` (under another name, if the old name is in the rejecting node's file "revoked")`
	case errors.Is(err, identity.ErrExpired):
		return "check the clocks of both nodes, then issue a new certificate with " + issue
	}
	return "issue a new certificate with " + issue
}

// explainHandshake converts a *mlnet.HandshakeError into an error that an operator can act on. It returns other
// errors unchanged.
func explainHandshake(id *identity.Identity, err error) error {
	handshake, ok := err.(*mlnet.HandshakeError)
	if !ok {
		return err
	}
	err = handshake.Err
	peer, rejected := errors.AsType[*identity.PeerError](err)
	header, _ := errors.AsType[tls.RecordHeaderError](err)
	switch {
	case rejected:
		return &CertificateError{Reason: "responded, but " + peer.Error(), Remedy: remedy(id, err), Err: err}
	case header.RecordHeader[0] == wire.KindError && id != nil:
		return &CertificateError{Reason: "responded, but does not encrypt its gossip, and this node does", Remedy: "create a certificate for it with " + identityCommand(id)}
	case header.RecordHeader[0] == wire.KindError:
		return fmt.Errorf("responded, but %w: it has no key", ErrKeyMismatch)
	case middlebox.IsAlert(err, mlnet.AlertOtherKind) && id != nil:
		return &CertificateError{Reason: "responded, but has only a gossip key and no certificate", Remedy: "create a certificate for it with " + identityCommand(id)}
	case middlebox.IsAlert(err, mlnet.AlertOtherKind):
		return &CertificateError{Reason: "responded, but requires a certificate, and this node has only a gossip key", Remedy: firstIdentity}
	case middlebox.IsAlert(err, middlebox.AlertNoProtocol), errors.Is(err, mlnet.ErrForeignKey):
		return fmt.Errorf("responded, but %w: it uses a different key", ErrKeyMismatch)
	case mlnet.IsPeerClosed(err):
		return ErrHungUp
	}
	return fmt.Errorf("responded, but not as a Parley node: %w", err)
}
