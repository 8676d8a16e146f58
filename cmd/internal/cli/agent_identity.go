package cli

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io/fs"
	"log/slog"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/ca/statedir"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/net/proxy"
	"github.com/parley-mesh/parley/internal/text/display"
)

// identitySource describes how an agent obtains an identity if it has none yet.
type identitySource struct {
	founder      *initOptions        // set by "parley init"
	invitation   *charter.Invitation // from --join or --retry-join
	waitsForever bool                // wait indefinitely for a seed or for a valid clock
	slot         statedir.Slot       // the locked data directory, if the invitation is for a name pattern and no flag sets a directory
}

func (o *identitySource) canCreateIdentity() bool { return o.founder != nil || o.invitation != nil }

func (o *identitySource) release() {
	if o.slot.Lock != nil {
		o.slot.Release()
	}
}

// takeInvitation moves the invitation from the seed lists to o.invitation, because the lists are displayed and the
// invitation is secret. The remaining seeds become --retry-join seeds, so that a restart succeeds even if they are
// down.
func (o *agentOptions) takeInvitation(c *command.Invocation) (err error) {
	o.waitsForever = len(o.retryJoin) > 0 && len(o.join) == 0 || slices.ContainsFunc(o.retryJoin, command.IsInvitation)
	values := slices.Concat(o.join, o.retryJoin)
	if !slices.ContainsFunc(values, command.IsInvitation) {
		return nil
	}
	for _, key := range []string{"join", "retry-join"} {
		if s := c.Settings()[key]; s.From == command.FromFile && slices.ContainsFunc(s.Values, charter.HasInvitation) && isWorldReadable(c.ConfigPath) {
			c.Notice(`warning: all users can read the invitation in %s; move it to a file that only the agent's user can read, and set %s = "file:PATH"`, c.ConfigPath, key)
		}
	}
	warnOfOpenInvitations(c, values)
	o.join = nil
	o.invitation, o.retryJoin, err = command.TakeInvitation(values)
	switch {
	case !errors.Is(err, fs.ErrNotExist):
		return err
	case hasFile(o.givenIdentity(), pki.FileCertificate):
		return nil // the invitation file was deleted after use
	}
	if hint := o.storedIdentityHint(); hint != "" {
		return usage("%v; %s. If the node's files are elsewhere, specify their directory with --data-dir", err, hint)
	}
	place, _ := statedir.Node("CLUSTER", "NAME") // without a home directory, the rest of the path is still a useful hint
	return usage("%v; a node that has already joined starts without the invitation if --data-dir is its directory (default: %s)", err, place)
}

func (o *agentOptions) givenIdentity() string {
	if o.Identity != "" || o.dataDir == "" {
		return o.Identity
	}
	return filepath.Join(o.dataDir, statedir.Identity)
}

func (o *agentOptions) setDefaultDirs() (err error) {
	switch {
	case o.Identity != "":
		o.dataDir = cmp.Or(o.dataDir, statedir.DataOf(o.Identity))
	case !o.canCreateIdentity() && !isInvited(o.givenIdentity()):
		return nil
	case o.dataDir != "":
	case o.setup && statedir.HasService():
		o.Identity = statedir.ServiceIdentity
	default:
		o.dataDir, err = o.defaultDataDir()
	}
	o.Identity = o.givenIdentity()
	if o.setsUpService() && !o.check {
		err = statedir.PrepareService()
	}
	if err != nil {
		return usage("cannot determine a directory for the node's identity: %v; set one with --data-dir", err)
	}
	return nil
}

func (o *agentOptions) setsUpService() bool {
	return o.setup && o.Identity == statedir.ServiceIdentity && statedir.HasService()
}

func (o *agentOptions) defaultDataDir() (dir string, err error) {
	switch i := o.invitation; {
	case i == nil:
		return statedir.Node(cmp.Or(o.Cluster, defaultCluster), o.name)
	case o.name != "" || !charter.IsPattern(i.Name):
		dir, err = statedir.Node(i.Cluster, cmp.Or(o.name, i.Name))
		return cmp.Or(findDataDir(dir, i), dir), err
	case o.check:
		return statedir.OfPattern(i.Cluster, i.Name, "1")
	default:
		o.slot, err = statedir.TakeSlot(i.Cluster, i.Name)
		return o.slot.Dir, err
	}
}

// newName returns the name that the node takes if it has no identity yet. With an invitation for a pattern, only the
// first agent on a machine derives its name from the host name, and the others get random names.
func (o *agentOptions) newName() (string, error) {
	if o.invitation == nil {
		return o.name, nil
	}
	name, err := trust.NameFor(*o.invitation, o.name)
	if err != nil {
		return "", usage("%v", err)
	}
	if o.name == "" && (o.slot.Number > 1 || socket.Live(socket.DefaultPath(name))) {
		name = randomName(o.invitation.Name)
	}
	return name, nil
}

func randomName(pattern string) string {
	return strings.ReplaceAll(pattern, "*", strings.ToLower(rand.Text()[:8]))
}

// planMembership predicts the node's name and cluster without writing files or opening connections.
func (o *agentOptions) planMembership() (m membership, err error) {
	m = membership{cluster: cmp.Or(o.Cluster, defaultCluster), planned: true}
	if m.name, err = o.newName(); err != nil {
		return m, err
	}
	return m, checkCredentials(o.GossipOptions, o.invitation)
}

func (o *agentOptions) openMembership(ctx context.Context, c *command.Invocation, log *slog.Logger) (m membership, err error) {
	seeds := slices.Concat(o.join, o.retryJoin)
	node := cluster.Config{Bind: o.bind, DataDir: o.dataDir, RetryJoin: seeds, SeedCommand: seedCommands(seeds), Logger: log}
	if node.Name, err = o.newName(); err != nil {
		return m, err
	}
	if err := checkProxy(c, o.GossipOptions); err != nil {
		return m, err
	}
	if o.check {
		return openMembership(ctx, c, o.GossipOptions, nil, cluster.Config{DataDir: o.dataDir})
	}
	if o.founder != nil && o.lacksIdentity() {
		if err := o.founder.createCluster(ctx, c); err != nil {
			return m, err
		}
	}
	if !o.waitsForever {
		return retryWhileSeedsBusy(ctx, func(ctx context.Context) (membership, error) {
			return openMembership(ctx, c, o.GossipOptions, o.invitation, node)
		})
	}
	for said := false; ; said = true {
		m, err = openMembership(ctx, c, o.GossipOptions, o.invitation, node)
		if !errors.Is(err, identity.ErrNotYetValid) {
			return m, err
		}
		if !said {
			log.Warn("waiting for the clock to be set", "err", err)
		}
		if !await.Sleep(ctx, time.Second) {
			return m, err
		}
	}
}

// busyMinutes limits the one-minute retries of an agent with --join while its seeds are overloaded.
const busyMinutes = 10

// retryWhileSeedsBusy calls open, and retries while the seeds are overloaded, as when many agents start together. The
// first attempt has the short timeout agent.JoinTime, so that the agent fails quickly if no seed is running.
func retryWhileSeedsBusy(ctx context.Context, open func(context.Context) (membership, error)) (membership, error) {
	limit := agent.JoinTime
	for minutes := 0; ; minutes++ {
		attempt, cancel := context.WithTimeout(ctx, limit)
		m, err := open(attempt)
		cancel()
		if !errors.Is(err, trust.ErrSeedsBusy) || minutes == busyMinutes || !await.Sleep(ctx, mathrand.N(agent.JoinTime)) {
			return m, err
		}
		limit = time.Minute
	}
}

func (o *agentOptions) lacksIdentity() bool {
	_, err := os.Stat(filepath.Join(o.Identity, pki.FileCertificate))
	return o.canCreateIdentity() && errors.Is(err, fs.ErrNotExist)
}

func hasFile(dir, name string) bool {
	_, err := os.Stat(filepath.Join(dir, name))
	return dir != "" && err == nil
}

// isInvited reports whether the identity in dir was created by an invitation or by "parley init". It is false for an
// identity adopted with "parley ca adopt", so that adoption does not change a node's defaults.
func isInvited(dir string) bool {
	if dir == "" {
		return false
	}
	if cert := certificateIn(dir); cert != nil {
		return charter.IsNodeCert(cert)
	}
	return hasFile(dir, charter.FileTrust) // a damaged identity must not be mistaken for a missing one
}

// certificateIn returns the certificate of the identity in dir, or nil. Errors are reported later, when the identity
// is loaded.
func certificateIn(dir string) *x509.Certificate {
	text, _ := readIdentityFile(filepath.Join(dir, pki.FileCertificate))
	block, _ := pem.Decode(bytes.TrimPrefix(text, []byte("\ufeff")))
	if block == nil {
		return nil
	}
	cert, _ := x509.ParseCertificate(block.Bytes)
	return cert
}

func (o *agentOptions) finishSetup(ctx context.Context, c *command.Invocation, cfg agent.Config) error {
	if o.founder != nil {
		addr, err := cfg.ExpectedAddr()
		if err != nil {
			return err
		}
		if err := o.founder.invite(ctx, c, cfg.Cluster.Security.Identity, addr); err != nil {
			return err
		}
	}
	start := "parley agent --identity " + display.Word(o.Identity)
	switch {
	case o.setsUpService():
		start = "sudo systemctl enable --now parley"
	case o.dataDir != statedir.DataOf(o.Identity):
		start += " --data-dir " + display.Word(o.dataDir)
	}
	if flags := o.flagsToRepeat(); !o.setsUpService() {
		start += flags
	} else if flags != "" {
		c.Notice("the identity does not store these settings, so add them to the service's agent.toml:%s", flags)
	}
	if address, _ := proxy.Parse(o.Proxy); address.HasPassword() {
		c.Notice("the identity does not store the proxy or its password, so start the node with the same PARLEY_PROXY or configuration file")
	}
	c.Notice("%s is the identity of %s; start the node:\n  %s", o.Identity, cfg.Cluster.Name, start)
	return nil
}

// flagsToRepeat returns the network and cluster flags given with --setup. The identity does not store them, so they
// must be repeated when the node starts.
func (o *agentOptions) flagsToRepeat() (flags string) {
	add := func(name, value string) {
		if value != "" {
			flags += " --" + name + " " + display.Word(value)
		}
	}
	add("bind", o.bind)
	add("advertise", o.advertise)
	add("outbox-at", o.outboxServers())
	if address, _ := proxy.Parse(o.Proxy); !address.HasPassword() {
		add("proxy", address.String())
	}
	if o.leaf != "auto" {
		add("leaf", o.leaf)
	}
	if o.savePower {
		flags += " --save-power"
	}
	if o.NoLeafDirect() {
		add("leaf-direct", "off")
	}
	if o.Profile != string(cluster.LAN) {
		add("profile", o.Profile)
	}
	for _, seed := range o.retryJoin {
		add("retry-join", seed)
	}
	return flags
}
