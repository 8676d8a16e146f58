package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/cmd/internal/ca/statedir"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/pki"
)

// checkSeedsAreNew refuses to create a cluster if a --join seed belongs to a CA other than the one in dir. Seeds that
// do not answer are allowed, because they may be servers that start after this one.
func (o *initOptions) checkSeedsAreNew(ctx context.Context, c *command.Invocation, dir string) error {
	if len(o.join) == 0 {
		return nil
	}
	problem := "there is no CA in " + dir
	hasCA := hasFile(dir, pki.FileAuthority)
	if hasCA {
		problem = "the CA in " + dir + " has no cluster"
	}
	var advice strings.Builder
	advice.WriteString(sprintf("restore the backup of that cluster's CA as %s, and repeat this command", dir))
	for _, user := range statedir.Users() {
		if other := user.Authority(); authority.HasCharter(other) {
			advice.WriteString(sprintf(` (to use the CA in %s instead, add "--ca %s")`, other, shellWord(other)))
		}
	}
	err := o.probeSeeds(ctx, c, dir)
	switch {
	case errors.As(err, new(*cluster.CertificateError)):
		return refused(err, "nothing was created: --join %s leads to an existing cluster, but %s. To rebuild %s in that cluster, %s. For a separate cluster, omit --join",
			strings.Join(o.join, ","), problem, o.name, advice.String())
	case ctx.Err() != nil:
		return err
	case err != nil && !hasCA: // never advise deleting a CA that this command did not create
		c.Notice("warning: no --join seed responded and %s, so this creates a new cluster. To rebuild %s in an existing cluster instead, delete %s and %s, %s",
			problem, o.name, o.Identity, dir, advice.String())
	}
	return nil
}

func (o *initOptions) probeSeeds(ctx context.Context, c *command.Invocation, dir string) error {
	if !hasFile(dir, pki.FileAuthority) {
		temporary, err := os.MkdirTemp("", issued.CredentialPrefix)
		if err != nil {
			return fmt.Errorf("create a temporary CA: %w", err)
		}
		defer os.RemoveAll(temporary)
		if _, err := makeAuthority(temporary, o.Cluster, pki.AuthorityConfig{}); err != nil {
			return err
		}
		dir = temporary
	}
	ctx, cancel := context.WithTimeout(ctx, agent.JoinTime)
	defer cancel()
	_, disconnect, err := o.optionsAsCA(dir, o.join).dialAsCA(ctx, c)
	if err == nil {
		disconnect()
	}
	return err
}
