package cli

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// credentialLifetime is long enough for a cluster whose clocks are ahead of this machine's.
const credentialLifetime = time.Hour

func (o *editorOptions) authenticatesAsCA() bool {
	return len(o.Join) > 0 && o.Identity == "" && o.KeyFile == "" && o.Key == ""
}

// dialAsCA joins the cluster with a temporary certificate signed by the CA. The caller must call disconnect.
func (o *editorOptions) dialAsCA(ctx context.Context, c *command.Invocation) (node *agent.Temporary, disconnect func(), err error) {
	// Try without the CA's charter first. A node that has the charter publishes it in its first handshake, before the
	// editor has compared it with the cluster's. Include it only if it is needed to verify the seed's certificate.
	node, disconnect, err = o.dialWithCredential(ctx, c, false)
	if errors.Is(err, charter.ErrUnknownGrant) && authority.HasCharter(o.ca) {
		node, disconnect, err = o.dialWithCredential(ctx, c, true)
	}
	return node, disconnect, o.explainRejection(err)
}

func (o *editorOptions) dialWithCredential(ctx context.Context, c *command.Invocation, withCharter bool) (*agent.Temporary, func(), error) {
	options, remove, err := o.withCredential(withCharter)
	if err != nil {
		return nil, nil, err
	}
	node, err := options.dial(ctx, c)
	if err != nil {
		remove()
		return nil, nil, err
	}
	// The node has loaded its key. Delete the file now, in case the command is killed.
	_ = os.Remove(filepath.Join(options.Identity, pki.FileKey))
	return node, func() {
		leaveQuietly(ctx, node)
		remove()
	}, nil
}

// explainRejection replaces a certificate error's advice about identities with advice about the CA, because the user
// gave no identity.
func (o *editorOptions) explainRejection(err error) error {
	rejection, isRejection := errors.AsType[*cluster.CertificateError](err)
	if !isRejection {
		return err
	}
	return refused(err, "cannot authenticate with the CA in %s: %v; if that CA has been replaced or belongs to another cluster, specify the right one with --ca", o.ca, rejection)
}

// withCredential returns the command's options with a new, short-lived identity that the CA signs but does not log.
// remove deletes that identity.
func (o *editorOptions) withCredential(withCharter bool) (options clusterOptions, remove func(), err error) {
	signer, err := openAuthority(o.ca, o.Cluster)
	if err != nil {
		return options, nil, err
	}
	dir, err := os.MkdirTemp("", issued.CredentialPrefix)
	if err != nil { // for example, in a container with a read-only root file system
		dir, err = os.MkdirTemp(o.ca, issued.CredentialPrefix)
	}
	if err != nil {
		return options, nil, usage("cannot create a temporary identity: %v; set TMPDIR to a writable directory", err)
	}
	remove = func() { _ = os.RemoveAll(dir) }
	if err := o.writeCredential(signer, dir, withCharter); err != nil {
		remove()
		return options, nil, usage("the CA in %s cannot issue a temporary identity: %v; use --agent, --context or --identity instead", o.ca, err)
	}
	options = o.clusterOptions
	options.Identity = dir
	return options, remove, nil
}

func (o *editorOptions) writeCredential(signer *pki.Authority, dir string, withCharter bool) error {
	files := []string{pki.FileAuthority, pki.FileGossipKeys, pki.FileRevoked}
	if withCharter {
		files = append(files, charter.FileSigned)
	}
	for _, name := range files {
		content, err := fsutil.ReadRegular(filepath.Join(o.ca, name), charter.MaxBundle)
		switch path := filepath.Join(dir, name); {
		case errors.Is(err, fs.ErrNotExist) && name == pki.FileGossipKeys:
			err = writeKey(path) // the node fetches the cluster's key, but needs one to start
		case errors.Is(err, fs.ErrNotExist) && name == pki.FileRevoked:
			err = nil
		case err == nil:
			err = os.WriteFile(path, content, 0o600)
		}
		if err != nil {
			return err
		}
	}
	name := issued.CredentialPrefix + strings.ToLower(rand.Text()[:12])
	_, err := signer.Issue(dir, name, pki.Leaf{Lifetime: credentialLifetime + min(o.timeout, credentialLifetime)})
	return err
}

// rejectsCA reports whether a failed join shows that the CA does not belong to the cluster. The change must then not be
// saved as pending.
func (o *editorOptions) rejectsCA(err error) bool {
	return o.authenticatesAsCA() && faultOf(err).Code == api.CodeRefused
}
