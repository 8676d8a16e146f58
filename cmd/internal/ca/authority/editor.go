// Package authority implements "parley init" and the "parley ca" commands that read and change a cluster's charter,
// the signed record of its invitations, revocations and policy. Package cli parses their flags, and package charter
// defines the format.
//
// The CA directory holds one replica of the charter. Each command opens an [Editor] on that directory and connects it
// to the cluster, to compare the two replicas. A change is signed, written to the directory, and only then published.
// If no node is reachable, the change remains pending in the directory. Errors are *api.Fault values that include
// advice.
package authority

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/storage/filelock"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Editor is a CA directory that one command has opened. It locks the directory, drafts changes with a charter.Editor,
// signs and stores them, and publishes them through the nodes that [Editor.Connect] reached. It is not safe for
// concurrent use.
type Editor struct {
	dir    string
	signer *pki.Authority
	draft  *charter.Editor
	record *issued.Record
	stored []byte // the contents of charter.FileSigned
	notice func(format string, args ...any)

	lock    *filelock.Lock
	lockErr error // why the directory could not be locked, such as being read-only

	publishers []publisher
	offline    error               // why there are no publishers
	cluster    admin.CharterAnswer // the latest answer from the cluster
	outboxAt   string
	oldLists   []byte           // the cluster's revocation lists that predate the charter
	published  *charter.State   // the cluster's replica; nil if it has not been compared
	pending    []charter.Change // changes that the cluster's replica lacks
}

func HasCharter(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, charter.FileSigned))
	return err == nil
}

// Open locks dir, waiting for any other command that is using it, and reads it. notice receives messages for the
// user. The caller must call Close.
func Open(ctx context.Context, dir string, signer *pki.Authority, notice func(string, ...any)) (*Editor, error) {
	ed := &Editor{dir: dir, signer: signer, draft: charter.NewEditor(signer.Signer()), notice: notice}
	if err := ed.awaitLock(ctx); err != nil {
		return nil, err
	}
	if err := ed.read(); err != nil {
		ed.Close()
		return nil, err
	}
	return ed, nil
}

func (ed *Editor) awaitLock(ctx context.Context) error {
	for {
		ed.lock, ed.lockErr = filelock.Acquire(ed.file("lock"))
		if !errors.Is(ed.lockErr, filelock.ErrLocked) {
			return nil
		}
		if !await.Sleep(ctx, 20*time.Millisecond) {
			return api.NewFault(api.CodeTimeout, "", "another command is still using "+ed.dir+"; try again, or increase --timeout", ctx.Err())
		}
	}
}

func (ed *Editor) read() (err error) {
	if ed.record, err = issued.Read(ed.dir); err != nil {
		ed.notice("warning: %v", err) // a damaged record must not prevent a revocation
		ed.record = new(issued.Record)
	}
	path := ed.file(charter.FileSigned)
	signed, err := fsutil.ReadRegular(path, charter.MaxBundle)
	if err == nil {
		ed.stored = signed
		err = ed.draft.Merge(signed)
	}
	switch {
	case err == nil, errors.Is(err, fs.ErrNotExist):
		return nil
	case errors.Is(err, charter.ErrReplaced):
		return ed.replaced()
	}
	return usage(`cannot use %s: %v; restore it from a backup, or delete it and run "%s" to fetch the cluster's copy`, path, err, ed.syncCommand())
}

func (ed *Editor) replaced() error {
	return api.NewFault(api.CodeRefused, "", "the CA in "+ed.dir+" has been replaced; specify the directory of the new CA with --ca", charter.ErrReplaced)
}

func (ed *Editor) Close() {
	if ed.lock != nil {
		ed.lock.Release()
	}
}

func (ed *Editor) file(name string) string { return filepath.Join(ed.dir, name) }

func (ed *Editor) readFile(name string) ([]byte, error) {
	text, err := fsutil.ReadRegular(ed.file(name), fsutil.MiB)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, usage("%v", err)
	}
	return bytes.TrimPrefix(text, []byte("\ufeff")), nil
}

func words(text []byte) (all []string) {
	for line := range strings.FieldsFuncSeq(string(text), func(r rune) bool { return r == '\r' || r == '\n' }) {
		line, _, _ = strings.Cut(line, "#")
		all = append(all, strings.Fields(line)...)
	}
	return all
}

// begin must be called before drafting changes. It imports the revocations that predate the charter, and fails if there
// is no charter.
func (ed *Editor) begin() error {
	if ed.draft.State().Exists() {
		return ed.importOldRevocations()
	}
	if ed.offline != nil && HasCharter(ed.dir) {
		return ed.offline
	}
	return usage(`the CA in %s has no charter, which this command requires; "parley ca adopt --issuer NAME,NAME" converts a running cluster `+
		`with manually issued certificates, and "parley init" creates a new cluster`, ed.dir)
}

func (ed *Editor) sign() ([]byte, error) {
	if since, known := ed.issuersRunningSince(); known {
		ed.draft.CloseUnused(since)
	}
	signed, err := ed.draft.Sign()
	if err != nil {
		return nil, usage("nothing was changed, because the charter cannot be signed: %v", err)
	}
	return signed, nil
}

func (ed *Editor) store(signed []byte) error {
	err := ed.lockErr
	if err == nil {
		err = fsutil.WriteFileForOwner(ed.file(charter.FileSigned), 0o600, signed)
	}
	if err != nil {
		return api.NewFault(api.CodeStorage, "", fmt.Sprintf("nothing was changed, because %s cannot be written: %v", ed.dir, err), err)
	}
	ed.stored = signed
	return nil
}

// commit signs, stores and publishes the drafted changes. After an error, nothing has changed.
func (ed *Editor) commit(ctx context.Context) (Outcome, error) {
	signed, err := ed.sign()
	if err != nil {
		return Outcome{}, err
	}
	if err := ed.dropPublishers(ed.isRejected); err != nil {
		return Outcome{}, err
	}
	if err := ed.store(signed); err != nil {
		return Outcome{}, err
	}
	if backlog := ed.draft.KeyBacklog(); backlog > 0 {
		ed.notice(`to keep this change small, it omits the keys of %d enrolled nodes; "%s" adds them, which protects their invitations from a stolen issuer`,
			backlog, ed.syncCommand())
	}
	return ed.publish(ctx, signed), nil
}

func usage(format string, args ...any) error {
	return api.NewFault(api.CodeUsage, "", fmt.Sprintf(format, args...), nil)
}
