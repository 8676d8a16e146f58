package cli

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/text/suggest"
)

// revocationLines converts the arguments of "ca revoke" into lines for the "revoked" file. If the CA's log is complete,
// it rejects unknown names unless they are written as node:NAME. It then also revokes each name's certificates by
// serial, so that they stay revoked if the name is reused.
func revocationLines(c *command.Invocation, ca string, record *issued.Record) (lines []string, err error) {
	listed, err := readRevoked(ca)
	if err != nil {
		return nil, usage("nothing was revoked: %v", err)
	}
	for _, subject := range c.Args {
		line, err := pki.RevokedLine(subject)
		if err != nil {
			return nil, usage(`%v; use NAME, or serial:SERIAL as printed by "parley ca show"`, err)
		}
		lines = append(lines, line)
		kind, value, _ := strings.Cut(line, ":")
		switch {
		case kind == "serial":
			if record.Complete && !record.Has(strings.TrimLeft(strings.ToLower(value), "0")) {
				c.Notice("warning: %s has issued no certificate with the serial %s; \"parley ca show %s\" lists them", ca, value, filepath.Join(ca, issued.File))
			}
		case len(record.Of(value)) > 0:
			for _, serial := range serialLines(record, value) {
				lines = append(lines, serial+" # of "+value)
			}
		case subject == line || listed[line]:
		case record.Complete:
			return nil, usage("nothing was revoked: %s has issued no certificate for %s%s", ca, value,
				suggest.Hint(value, record.Names(), "if it was issued elsewhere, use "+line))
		default:
			c.Notice("%s has an incomplete log of its certificates, with no entry for %s%s", ca, value,
				suggest.Hint(value, record.Names(), "the name is revoked exactly as spelled"))
		}
	}
	return lines, nil
}

// serialLines returns the entries that revoke all unexpired certificates of name, or nil if the CA's log is
// incomplete.
func serialLines(record *issued.Record, name string) (lines []string) {
	if !record.Complete {
		return nil
	}
	for _, cert := range record.Of(name) {
		if time.Since(cert.X509.NotAfter) < day { // allow for clock skew
			lines = append(lines, "serial:"+cert.Serial)
		}
	}
	return lines
}

func countRevocations(record *issued.Record, entries []string) int {
	count := len(entries)
	for _, entry := range entries {
		for _, cert := range record.Of(strings.TrimPrefix(entry, "node:")) {
			if slices.Contains(entries, "serial:"+cert.Serial) {
				count--
			}
		}
	}
	return count
}

// checkNotRevoked returns an error if the "revoked" file in dir lists name. The error suggests deleting that entry
// only if the CA's list also revokes the name's certificates by serial.
func checkNotRevoked(ca, dir, name string, record *issued.Record) error {
	listed, err := readRevoked(dir)
	if err != nil {
		return usage("%v", err)
	}
	if !listed["node:"+name] {
		return nil
	}
	file := filepath.Join(dir, pki.FileRevoked)
	if !record.Complete || len(record.Of(name)) == 0 {
		return usage("%s is revoked in %s; choose another name. %s has an incomplete log of its certificates, so a stolen one would work again without that entry", name, file, ca)
	}
	if listed, err = readRevoked(ca); err != nil {
		return usage("%v", err)
	}
	if slices.ContainsFunc(serialLines(record, name), func(line string) bool { return !listed[line] }) {
		return usage("%s is revoked in %s; choose another name, or first revoke its certificates too: parley ca revoke%s %[1]s", name, file, caFlag(ca))
	}
	return usage(`%s is revoked. To reuse the name for a new machine, delete the line "node:%[1]s" in %s and in its copies, publish the list with "parley ca revoke%s --agent NAME", and repeat this command. `+
		"Keep the serial numbers, which revoke the old machine. If that machine has a certificate that is not in %s, for example from another copy of the CA, choose another name instead",
		name, file, caFlag(ca), filepath.Join(ca, issued.File))
}

func readRevoked(dir string) (map[string]bool, error) {
	b, err := readIdentityFile(filepath.Join(dir, pki.FileRevoked))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return revokedIn(b), nil
}
