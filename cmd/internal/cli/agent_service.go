package cli

import (
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/ca/statedir"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/text/display"
)

// A node that first ran in a terminal has its files in a home directory. --setup prints the commands that move the
// files to the packaged service. It does not run them, because the agent may still be running, and root should not take
// over a user's files unasked.

// checkNodeIsNew refuses to create an identity for the service if this machine already has the planned node. Creating
// it again would use an invitation twice, or create a second cluster.
func (o *agentOptions) checkNodeIsNew(c *command.Invocation, planned membership) error {
	if o.setsUpService() {
		for _, n := range storedNodes() {
			isFounder := o.founder != nil && n.Cluster == planned.cluster
			isInvitee := o.invitation != nil && n.Grant == o.invitation.Grant()
			if n.Name == planned.name && (isFounder || isInvitee) {
				return usage("%s. To set up a new node instead, first delete %s", n.adviseMove(), shellWord(n.dataDir))
			}
		}
	}
	if o.founder != nil && len(o.join) == 0 { // with --join, checkSeedsAreNew reports the other CA
		o.founder.warnOfOtherCA(c)
	}
	return nil
}

// warnOfOtherCA warns if init is about to create a system CA although the user already has a CA. This happens under
// sudo.
func (o *initOptions) warnOfOtherCA(c *command.Invocation) {
	dir, err := o.authorityDir(c)
	if err != nil || dir != statedir.SystemAuthority || hasFile(dir, pki.FileAuthority) {
		return
	}
	for _, user := range statedir.Users() {
		if hasFile(user.Authority(), pki.FileAuthority) {
			c.Notice("warning: this creates a new cluster, separate from the one whose CA is in %s", user.Authority())
		}
	}
}

func (o *agentOptions) explainSetupWithoutInvitation() error {
	const problem = `--setup requires an invitation as --join; create one with "parley ca invite NAME"`
	nodes := o.candidateNodes()
	if len(nodes) == 0 || !statedir.HasService() || hasFile(statedir.ServiceIdentity, pki.FileCertificate) {
		return usage(problem)
	}
	if len(nodes) > 1 && o.name == "" {
		var names []string
		for _, n := range nodes {
			names = append(names, n.Name)
		}
		return usage("%s. To move an existing node on this machine (%s) to the service, add --name NAME", problem, display.Some(names))
	}
	return usage("%s. For a new node, %s", nodes[0].adviseMove(), problem)
}

// adviseMove returns instructions for running the node as the packaged service. Keep them in sync with
// docs/operations/deployment.md.
func (n storedNode) adviseMove() string {
	data := shellWord(n.dataDir)
	commands := []string{
		sprintf("mv -T %s %s", shellWord(n.identityDir()), statedir.ServiceIdentity),
		sprintf("cp -RT %s %s", data, statedir.ServiceData), // mv fails if the destination is a mount point
		sprintf("rm -r %s", data),
		sprintf("chown -R %s: %s %s", statedir.ServiceUser, statedir.ServiceIdentity, statedir.ServiceData),
	}
	if ca := n.user.Authority(); hasFile(ca, pki.FileAuthority) && !hasFile(statedir.SystemAuthority, pki.FileAuthority) {
		commands = append(commands,
			sprintf("mv -T %s %s", shellWord(ca), statedir.SystemAuthority),
			sprintf("chown -R root: %s", statedir.SystemAuthority))
	}
	commands = append(commands, "systemctl enable --now parley")
	return sprintf(`this machine already has the identity of %s, in %s; to run that node as the service, stop its agent and run "sudo %s"`,
		n.Name, data, strings.Join(commands, " && sudo "))
}
