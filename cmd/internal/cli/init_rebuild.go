package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/text/display"
)

const (
	// rebuildTime is longer than failure detection takes with the wan profile.
	rebuildTime = 2 * time.Minute

	startSyncTime = 5 * time.Second
)

var errNoSeed = errors.New("no --join was given")

// rebuild gives the node a new identity in the existing cluster of the CA in dir.
func (o *initOptions) rebuild(ctx context.Context, c *command.Invocation, dir string) error {
	ctx, cancel := context.WithTimeout(ctx, rebuildTime)
	defer cancel()
	editor, err := openEditor(ctx, c, dir, o.Cluster)
	if err != nil {
		return fmt.Errorf("%w; choose another directory with --ca", err)
	}
	defer editor.Close()
	seeds := slices.Concat(o.join, o.retryJoin)
	disconnect, err := o.connectToRebuild(ctx, c, editor, dir, seeds)
	if err != nil {
		return err
	}
	defer disconnect()
	if lost := editor.MustRevoke(o.name); len(lost) > 0 {
		return o.explainRebuild(dir, lost, editor.Offline())
	}
	if err := editor.Rebuild(ctx, o.Identity, o.name, seeds); err != nil {
		return err
	}
	o.askedCluster = editor.Offline() == nil
	return nil
}

// connectToRebuild connects the editor to the seeds. It leaves the editor offline if there are no seeds, or if there
// are only --retry-join seeds and none responds.
func (o *initOptions) connectToRebuild(ctx context.Context, c *command.Invocation, editor *authority.Editor, dir string, seeds []string) (disconnect func(), err error) {
	if len(seeds) == 0 {
		editor.GoOffline(errNoSeed)
		return func() {}, nil
	}
	options := o.optionsAsCA(dir, seeds)
	joining, cancel := context.WithTimeout(ctx, agent.JoinTime)
	defer cancel()
	node, disconnect, err := options.dialAsCA(joining, c)
	if err != nil {
		if len(o.join) > 0 || options.rejectsCA(err) || ctx.Err() != nil {
			return nil, fmt.Errorf("cannot rebuild %s: %w", o.name, err)
		}
		editor.GoOffline(err)
		return func() {}, nil
	}
	if err := cmp.Or(editor.Connect(ctx, node), editor.Offline()); err != nil {
		disconnect()
		return nil, fmt.Errorf("cannot rebuild %s: %w", o.name, err)
	}
	return disconnect, nil
}

func (o *initOptions) optionsAsCA(dir string, seeds []string) *editorOptions {
	options := &editorOptions{ca: dir}
	options.Join, options.Cluster, options.Profile, options.DialOptions = seeds, o.Cluster, o.Profile, o.DialOptions
	return options
}

// explainRebuild returns the error for a machine that has an existing cluster's CA, but no identity.
func (o *initOptions) explainRebuild(dir string, lost []string, offline error) error {
	revoke := "parley ca revoke"
	if o.ca != "" {
		revoke += " --ca " + display.Word(dir)
	}
	revoke += " " + strings.Join(lost, " ")
	cause := ""
	if offline != errNoSeed {
		cause = " No other server responded: " + display.Line(offline.Error()) + "."
	}
	return usage("the CA in %s already has a cluster, but %s contains no identity.%s "+
		`If another server is running, rebuild %s by repeating this command with "--join HOST", the address of that server. `+
		`If the only server is lost, run "%s" and then repeat this command. `+
		"To create a separate cluster, set --cluster and --ca", dir, o.Identity, cause, o.name, revoke)
}

// syncAtStart copies the CA's unpublished changes to the node, so that a server restored from a backup does not accept
// revoked nodes.
func (o *initOptions) syncAtStart(ctx context.Context, c *command.Invocation, id *identity.Identity) {
	dir, err := o.authorityDir(c)
	if err != nil || !authority.HasCharter(dir) {
		return
	}
	signer, err := pki.OpenAuthority(dir, id.Cluster())
	if err != nil {
		if other, err := pki.OpenAuthority(dir, ""); err == nil && other.Cluster() != id.Cluster() {
			o.warnOfForeignIdentity(c, dir)
		}
		return // the CA's key may be stored elsewhere
	}
	ctx, cancel := context.WithTimeout(ctx, startSyncTime)
	defer cancel()
	editor, err := authority.Open(ctx, dir, signer, c.Notice)
	if err == nil {
		defer editor.Close()
		err = editor.SyncWithNode(id)
	}
	switch {
	case errors.Is(err, authority.ErrOtherCluster):
		o.warnOfForeignIdentity(c, dir)
	case err != nil && !errors.Is(err, charter.ErrReplaced):
		c.Notice("warning: %s starts without the CA's latest changes: %s", id.Name(), display.Line(err.Error()))
	}
}

// warnOfForeignIdentity warns that the node's identity is not from the CA in dir. It warns only if the flags suggest a
// rebuild, because a machine may legitimately hold the CA of an unrelated cluster.
func (o *initOptions) warnOfForeignIdentity(c *command.Invocation, dir string) {
	if o.setup || len(o.join) > 0 {
		c.Notice("warning: the identity of %s was kept, but belongs to a different cluster than the CA in %s; "+
			"to rebuild the node in that CA's cluster, stop its agent, delete %s, and repeat this command", o.name, dir, o.Identity)
	}
}
