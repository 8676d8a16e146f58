package doctor

import (
	"regexp"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// This file parses text from the status reports of other nodes, which carry errors and warnings as strings. Package
// wiretext defines the phrases.

func (d dispute) isRevocation() bool { return strings.Contains(d.reason, wiretext.Revoked) }

func (d dispute) isAboutCharter() bool {
	return strings.Contains(d.reason, wiretext.UnknownInvitation) || strings.Contains(d.reason, wiretext.UnknownIssuer)
}

func (d dispute) isAboutForeignCertificate() bool {
	return d.isAboutCharter() || strings.Contains(d.reason, wiretext.UnknownCA) || strings.Contains(d.reason, wiretext.OtherCluster)
}

func (d dispute) isAboutTime() bool {
	return strings.Contains(d.reason, wiretext.CertificateExpired) || strings.Contains(d.reason, wiretext.CertificateNotYetValid)
}

// isReusedInvitation reports whether r concerns a machine that tried to enroll with a used invitation. That machine
// has the name of the node that used the invitation first, but is not that node.
func isReusedInvitation(r status.Rejection) bool {
	return r.Cause == cluster.CauseCertificate && !isOfMember(r) && strings.Contains(r.Reason, wiretext.InvitationUsed)
}

func (i interference) isIn(errorText string) bool { return strings.Contains(errorText, i.phrase) }

func isAboutCharterFile(warning string) bool {
	return strings.Contains(warning, wiretext.CharterFile) || strings.Contains(warning, wiretext.LostCharter)
}

func isExcess(warning string) bool { return strings.HasSuffix(warning, wiretext.AllowsTooMuch) }

// quotedMove matches the mv command in a remedy for a damaged file. Left inside a sentence, it would be wrapped over
// several lines and could not be pasted.
var quotedMove = regexp.MustCompile(`"mv (/\S+) (/\S+)"`)

// splitRemedy separates the command that moves a damaged file aside from the rest of a store's remedy. It reports
// false if there is no such command, or if the command is not safe to paste into a shell.
func splitRemedy(remedy string) (sentence, move string, ok bool) {
	m := quotedMove.FindStringSubmatch(remedy)
	if m == nil || pathArgument(m[2]) != m[2] || !strings.HasPrefix(m[2], m[1]+".damaged-") {
		return "", "", false
	}
	return strings.Replace(remedy, m[0], "the command below", 1), "mv " + m[1] + " " + m[2], true
}

func isAboutPublishedPolicy(warning string) bool {
	return strings.Contains(warning, wiretext.PublishedPolicy)
}

// isRevokedSeed reports whether a join failed because the reporting node considers the seed revoked.
func isRevokedSeed(joinError string) bool {
	return strings.Contains(joinError, wiretext.PeerRefused+wiretext.Revoked)
}

func hasNoWorkers(why string) bool { return why == wiretext.NoWorkers }

func isSenderCutOff(why string) bool { return why == wiretext.SenderCutOff }

func isBehindProxy(reason string) bool { return reason == wiretext.LeafBehindProxy }
