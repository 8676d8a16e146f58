package cli

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"path/filepath"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/policy"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// copyClusterFiles copies the gossip keys, revocations and policy from the CA to a node's directory. It keeps the
// node's existing gossip keys and policy, and merges the revocations.
func copyClusterFiles(c *command.Invocation, ca, dir string) error {
	for _, f := range []struct {
		name string
		mode fs.FileMode
	}{{pki.FileGossipKeys, 0o600}, {pki.FileRevoked, 0o644}, {pki.FilePolicy, 0o644}} {
		from, to := filepath.Join(ca, f.name), filepath.Join(dir, f.name)
		b, err := readIdentityFile(from)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		own, err := readIdentityFile(to)
		switch {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return err
		case f.name == pki.FileRevoked && len(own) > 0: // an empty file counts as damaged, and merging would hide that
			b = withRevoked(own, b)
		default:
			if f.name == pki.FilePolicy && !bytes.Equal(own, b) {
				c.Notice("kept %s, which differs from %s; to replace it, run: cp %[2]s %[1]s", to, from)
			}
			continue
		}
		if err := writeIdentityFile(to, f.mode, b); err != nil {
			return err
		}
	}
	return nil
}

// checkFirstPolicy checks the CA's policy file if it is known to be new, because the CA has not issued any identity.
func (r *issuing) checkFirstPolicy() error {
	path := filepath.Join(r.ca, pki.FilePolicy)
	text, _ := readIdentityFile(path) // copyClusterFiles reports an unreadable file
	if len(text) == 0 || r.charter != nil || !r.record.Complete || len(r.record.Names()) > 0 {
		return nil
	}
	if err := policy.CheckClaims(text); err != nil {
		return usage("nothing was issued: %s: %v", path, err)
	}
	return nil
}

func readIdentityFile(path string) ([]byte, error) {
	return fsutil.ReadRegular(path, maxIdentityFile)
}

func writeIdentityFile(path string, mode fs.FileMode, b []byte) error {
	if len(b) > maxIdentityFile {
		return fmt.Errorf("%s would exceed 1 MiB, which nodes reject; delete the entries for expired certificates", path)
	}
	return fsutil.WriteFile(path, mode, b)
}

// revokedLines yields the lines of a "revoked" file. A bare CR also ends a line.
func revokedLines(b []byte) iter.Seq[[]byte] {
	return bytes.FieldsFuncSeq(b, func(c rune) bool { return c == '\r' || c == '\n' })
}

func withRevoked(b, more []byte) []byte {
	known := revokedIn(b)
	for line := range revokedLines(more) {
		if subject := revokedBy(line); subject == "" || known[subject] {
			continue
		}
		if len(b) > 0 && !bytes.HasSuffix(b, []byte("\n")) {
			b = append(b, '\n')
		}
		b = append(append(b, bytes.Trim(line, "\ufeff \t\r\n")...), '\n')
	}
	return b
}

func revokedIn(b []byte) map[string]bool {
	all := make(map[string]bool)
	for line := range revokedLines(b) {
		all[revokedBy(line)] = true
	}
	return all
}

// revokedBy returns the subject that a line revokes, or "" for a comment.
func revokedBy(line []byte) string {
	subject, _, _ := bytes.Cut(bytes.TrimPrefix(line, []byte("\ufeff")), []byte("#"))
	return string(bytes.TrimSpace(subject))
}
