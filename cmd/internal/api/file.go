package api

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"runtime"
	"strings"
	"time"
	"unicode"

	"github.com/parley-mesh/parley/internal/jsonlimit"
)

// A file travels over a stream on TopicFiles. The types below are lines of JSON.
//
//  1. The sender writes File.
//  2. The receiver writes FileOffset. If that has Compare set, the sender writes the file's
//     SHA-256 (32 bytes), and the receiver writes another FileOffset.
//  3. The sender writes the bytes from the offset on, then the SHA-256 of the whole file.
//  4. The receiver verifies, syncs and renames the file, and writes FileDone.

// File announces a transfer.
type File struct {
	Name       string      `json:"name"`                  // at the receiver, without a path
	Size       int64       `json:"size"`                  // in bytes
	Modified   time.Time   `json:"modified"`              // with Name, Size and the sender, identifies a transfer to resume
	Mode       fs.FileMode `json:"mode,omitempty"`        // permission bits; 0 means 0600
	CanCompare bool        `json:"can_compare,omitempty"` // the sender understands FileOffset.Compare
}

// FileOffset tells the sender how to go on.
type FileOffset struct {
	Offset  int64 `json:"offset"`            // bytes that the receiver already has
	Compare bool  `json:"compare,omitempty"` // the receiver may have the whole file, and wants the checksum first
}

// FileDone says that the file is complete, verified and on disk.
type FileDone struct {
	Path   string `json:"path"`   // at the receiver
	SHA256 string `json:"sha256"` // in hexadecimal
}

// maxFileName leaves room for the additions to the name of a partial file.
const maxFileName = 180

// Check rejects a negative size, and a name that is hidden, could leave the directory, or is
// invalid on this system. The error names the rule.
func (f *File) Check() error {
	if f.Size < 0 {
		return errors.New("the file size is negative")
	}
	if why := nameFault(f.Name, runtime.GOOS == "windows"); why != "" {
		return fmt.Errorf("%.200q cannot be the name of a file there: %s", f.Name, why)
	}
	return nil
}

// nameFault returns the rule that the name of a file breaks, or "".
func nameFault(name string, windows bool) string {
	switch {
	case name == "":
		return "it is empty"
	case len(name) > maxFileName:
		return fmt.Sprintf("it has %d bytes, and the limit is %d", len(name), maxFileName)
	case strings.Contains(name, "/"):
		return "it is a path"
	case strings.HasPrefix(name, "."):
		return "it begins with a dot, so it would be hidden"
	case strings.ContainsFunc(name, unicode.IsControl):
		return "it has a control character"
	case windows && strings.ContainsAny(name, `\:*?"<>|`):
		return `Windows needs a name without \ : * ? " < > |`
	case windows && strings.TrimRight(name, ". ") != name:
		return "Windows would drop the dot or blank at its end"
	case !filepath.IsLocal(name):
		return "the system reserves it"
	}
	return ""
}

// Until returns a reader of r that fails once ctx ends.
func Until(ctx context.Context, r io.Reader) io.Reader { return &until{ctx, r} }

type until struct {
	ctx context.Context
	r   io.Reader
}

func (u *until) Read(b []byte) (int, error) {
	if u.ctx.Err() != nil {
		return 0, context.Cause(u.ctx)
	}
	return u.r.Read(b)
}

// WriteLine writes v as a line of JSON, in one piece.
func WriteLine(w io.Writer, v any) error {
	var b bytes.Buffer
	if err := json.NewEncoder(&b).Encode(v); err != nil {
		return err
	}
	_, err := w.Write(b.Bytes())
	return err
}

// ReadLine reads a line of JSON of up to 4 KiB into v.
func ReadLine(r *bufio.Reader, v any) error {
	var line []byte
	for len(line) < 4<<10 {
		b, err := r.ReadByte()
		if err != nil {
			if err == io.EOF {
				err = io.ErrUnexpectedEOF
			}
			return err
		}
		if b == '\n' {
			if err := jsonlimit.Check(line); err != nil {
				return err
			}
			return json.Unmarshal(line, v)
		}
		line = append(line, b)
	}
	return errors.New("a line is longer than 4 KiB")
}

// TopicFiles is the topic of streams that carry files; see File.
const TopicFiles = "parley/cp"
