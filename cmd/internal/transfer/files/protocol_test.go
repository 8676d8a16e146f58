package files

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// A name from another node must not leave the directory or create a hidden file.
func TestFileCheck(t *testing.T) {
	for name, ok := range map[string]bool{
		"a": true, "report 2.tar.gz": true, "ünïcode": true, strings.Repeat("x", 180): true,
		"": false, ".": false, "..": false, ".hidden": false, "a/b": false, "/a": false, "../a": false,
		"a\nb": false, "a\x1b": false, "a\x00": false, strings.Repeat("x", 181): false,
	} {
		f := Header{Name: name, Size: 1}
		if err := f.Check(); (err == nil) != ok {
			t.Errorf("%q: got %v, want valid=%v", name, err, ok)
		}
	}
	if f := (Header{Name: "a", Size: -1}); f.Check() == nil {
		t.Error("a negative size was accepted")
	}
}

func TestNamesThatOnlyWindowsRejects(t *testing.T) {
	for name, rule := range map[string]string{"c:x": ":", `a\..\..\b`: `\`, "what?": "?", "etc.": "dot or space"} {
		if why := brokenNameRule(name, true); !strings.Contains(why, rule) {
			t.Errorf("%q on Windows: got %q, want it to mention %s", name, why, rule)
		}
		if why := brokenNameRule(name, false); why != "" && runtime.GOOS != "windows" {
			t.Errorf("%q: got %s, want it to be valid", name, why)
		}
	}
}

func TestLinesRoundTrip(t *testing.T) {
	var b bytes.Buffer
	want := Header{Name: "a\nb", Size: 7, Modified: time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC)}
	if err := WriteLine(&b, want); err != nil {
		t.Fatal(err)
	}
	b.WriteString("the bytes")
	r := bufio.NewReader(&b)
	var got Header
	if err := ReadLine(r, &got); err != nil || got != want {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	if rest, _ := r.ReadString(0); rest != "the bytes" {
		t.Errorf("got the rest %q, want the bytes after the line", rest)
	}
	for _, bad := range []string{"", `{"name":"a"`, "{}x\n", strings.Repeat("x", 5000) + "\n"} {
		if err := ReadLine(bufio.NewReader(strings.NewReader(bad)), &got); err == nil {
			t.Errorf("the invalid line %.20q was accepted", bad)
		}
	}
}

func TestContextReaderFailsAfterCancel(t *testing.T) {
	over := errors.New("over")
	ctx, cancel := context.WithCancelCause(t.Context())
	r := contextReader{ctx, strings.NewReader("ab")}
	if _, err := io.ReadFull(r, make([]byte, 1)); err != nil {
		t.Error(err)
	}
	cancel(over)
	if n, err := r.Read(make([]byte, 1)); n != 0 || err != over {
		t.Errorf("got %d bytes, %v; want 0 and the cancellation cause", n, err)
	}
}

// FuzzFile checks that no header can place a file outside the directory.
func FuzzFile(f *testing.F) {
	fuzzing.Add(f, []byte(`{"name":"a","size":7,"modified":"2026-01-02T03:04:05.000000006Z"}`+"\n"))
	fuzzing.Add(f, []byte(`{"name":"../a","size":-1}`+"\n"))
	fuzzing.Add(f, []byte(`{"NAME":"a\u002fb"}`+"\n"))
	fuzzing.Add(f, []byte(`{"`+strings.Repeat("\x96", 4000)+`":1}`+"\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		var file Header
		var err error
		fuzzing.LibraryAllocs(t, len(b), func() {
			file = Header{}
			if err = ReadLine(bufio.NewReader(bytes.NewReader(b)), &file); err == nil {
				err = file.Check()
			}
		})
		if err != nil {
			return
		}
		if path := filepath.Join("/files", file.Name); filepath.Dir(path) != filepath.FromSlash("/files") || filepath.Base(path) != file.Name {
			t.Errorf("%q would be written to %s", file.Name, path)
		}
		if _, err := file.Modified.MarshalJSON(); err != nil {
			return // package time reads zone offsets that it does not write
		}
		var line bytes.Buffer
		var again Header
		if err := WriteLine(&line, file); err != nil {
			t.Fatal(err)
		}
		if err := ReadLine(bufio.NewReader(&line), &again); err != nil || again.Name != file.Name || again.Size != file.Size || !again.Modified.Equal(file.Modified) {
			t.Errorf("%+v became %+v, %v after a round trip", file, again, err)
		}
	})
}
