package files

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

	"github.com/parley-mesh/parley/internal/limit/jsonlimit"
)

const Topic = "parley/cp"

// Header announces a transfer.
type Header struct {
	Name     string      `json:"name"`                // the name on the receiver, without a directory
	Size     int64       `json:"size"`                // in bytes
	Modified time.Time   `json:"modified"`            // with Name, Size and the sender, identifies a transfer to resume
	Mode     fs.FileMode `json:"mode,omitempty"`      // permission bits; 0 means 0600
	KeepTime bool        `json:"keep_time,omitempty"` // set the file's modification time to Modified

	// A receiver of 7218594 sends Offset.Compare and Reports only if these are set.
	CanCompare   bool `json:"can_compare,omitempty"`
	WantsReports bool `json:"wants_reports,omitempty"`
}

type Offset struct {
	Offset  int64 `json:"offset"`            // bytes that the receiver already has
	Compare bool  `json:"compare,omitempty"` // the receiver may have the whole file, and wants the checksum first
	Reports bool  `json:"reports,omitempty"` // a sender of 7218594 relies on Reports only if this is set
}

type Report struct {
	Step  Step  `json:"step"`
	Bytes int64 `json:"bytes"` // from the beginning of the file
}

// Step is a part of a transfer that takes time.
type Step string

const (
	StepWaiting  Step = ""         // waiting for the receiver's first line
	StepChecking Step = "checking" // hashing the bytes that the receiver already has
	StepCopying  Step = "copying"
)

// reportLine wraps a Report, to distinguish it from other lines.
type reportLine struct {
	Report *Report `json:"report"`
}

// answer can hold any line that the receiver writes.
type answer struct {
	reportLine
	Offset
	Done
}

// Done confirms that the file is complete, verified and on disk.
type Done struct {
	Path   string `json:"path"`   // at the receiver
	SHA256 string `json:"sha256"` // in hexadecimal

	TimeKept bool `json:"time_kept,omitempty"` // the modification time was set as Header.KeepTime requested
}

// maxFileName leaves space for the prefix and suffix of a partial file's name.
const maxFileName = 180

// Check rejects a negative size, and a name that is hidden, could leave the directory, or is invalid on this system.
func (f *Header) Check() error {
	if f.Size < 0 {
		return errors.New("the file size is negative")
	}
	if why := brokenNameRule(f.Name, runtime.GOOS == "windows"); why != "" {
		return fmt.Errorf("%.200q is not a valid file name on the receiver: %s", f.Name, why)
	}
	return nil
}

func brokenNameRule(name string, windows bool) string {
	switch {
	case name == "":
		return "it is empty"
	case len(name) > maxFileName:
		return fmt.Sprintf("it is %d bytes, and the limit is %d", len(name), maxFileName)
	case strings.Contains(name, "/"):
		return "it is a path"
	case strings.HasPrefix(name, "."):
		return "it begins with a dot, so it would be hidden"
	case strings.ContainsFunc(name, unicode.IsControl):
		return "it contains a control character"
	case windows && strings.ContainsAny(name, `\:*?"<>|`):
		return `Windows does not allow \ : * ? " < > | in a name`
	case windows && strings.TrimRight(name, ". ") != name:
		return "Windows would drop the trailing dot or space"
	case !filepath.IsLocal(name):
		return "the name is reserved by the system"
	}
	return ""
}

// WriteLine writes v as a JSON line in a single Write.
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

type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (c contextReader) Read(b []byte) (int, error) {
	if c.ctx.Err() != nil {
		return 0, context.Cause(c.ctx)
	}
	return c.r.Read(b)
}
