package spcat

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// everyByte returns all 256 byte values.
func everyByte() []byte {
	all := make([]byte, 256)
	for i := range all {
		all[i] = byte(i)
	}
	return all
}

func TestFormats(t *testing.T) {
	body := []byte("a\"\\\n\r\t\x00\x7fé ")
	for f, want := range map[Format]string{
		No:      "",
		Raw:     string(body),
		Line:    string(body) + "\n",
		ASCII:   `a"\` + "....... ",
		Quoted:  `"a\"\\\n\r\t\x00\x7f\xc3\xa9 "` + "\n",
		Hex:     `"\x61\x22\x5c\x0a\x0d\x09\x00\x7f\xc3\xa9\x20"` + "\n",
		Msgpack: "\xc4\x0b" + string(body),
	} {
		if got := string(f.Append(nil, body)); got != want {
			t.Errorf("%s: %q, want %q", f, got, want)
		}
		if parsed, err := ParseFormat(string(f)); err != nil || parsed != f {
			t.Errorf("%s is parsed as %s, %v", f, parsed, err)
		}
	}
	for _, bad := range []string{"", "RAW", "xml"} {
		if _, err := ParseFormat(bad); err == nil || !strings.Contains(err.Error(), "msgpack") {
			t.Errorf("ParseFormat(%q) returned %v, want an error that lists the formats", bad, err)
		}
	}
}

// nngcatBodies are the inputs of the comparison with nngcat.
func nngcatBodies() [][]byte {
	bodies := [][]byte{{}, everyByte(), []byte("Hello world"), []byte("\xc3\xa9\n")}
	for i := range 256 {
		bodies = append(bodies, []byte{byte(i)})
	}
	for _, n := range []int{255, 256, 65535, 65536, testwait.Size(1<<17, 1<<20)} {
		bodies = append(bodies, bytes.Repeat([]byte{0x9c}, n))
	}
	return bodies
}

// Each format matches the output of the real nngcat, byte for byte.
func TestFormatsMatchNngcat(t *testing.T) {
	nngcat, err := exec.LookPath("nngcat")
	if err != nil {
		t.Skip("nngcat is not installed (Debian package nng-utils)")
	}
	bodies := nngcatBodies()
	for _, f := range []Format{No, Raw, ASCII, Quoted, Hex, Msgpack} {
		t.Run(string(f), func(t *testing.T) {
			t.Parallel()
			url := "tcp://" + freeport.Addr(t)
			ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
			defer cancel()
			cmd := exec.CommandContext(ctx, nngcat, "--pull0", "--listen", url, "--format", string(f),
				"--count", fmt.Sprint(len(bodies)), "--recv-maxsz", "0")
			var got, errs bytes.Buffer
			cmd.Stdout, cmd.Stderr = &got, &errs
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			push, err := sp.DialPushConn(ctx, url, sp.Config{})
			for err != nil && ctx.Err() == nil {
				time.Sleep(10 * time.Millisecond) // retry until nngcat listens
				push, err = sp.DialPushConn(ctx, url, sp.Config{})
			}
			if err != nil {
				t.Fatal(err)
			}
			defer push.Close()
			var want []byte
			for _, body := range bodies {
				if err := push.Send(ctx, body); err != nil {
					t.Fatal(err)
				}
				want = f.Append(want, body)
			}
			if err := cmd.Wait(); err != nil {
				t.Fatalf("nngcat: %v\n%s", err, errs.String())
			}
			if !bytes.Equal(got.Bytes(), want) {
				i := 0
				for i < min(got.Len(), len(want)) && got.Bytes()[i] == want[i] {
					i++
				}
				t.Errorf("nngcat printed %d bytes and we %d; they differ from byte %d on: %.40q and %.40q",
					got.Len(), len(want), i, got.Bytes()[i:], want[i:])
			}
		})
	}
}

func TestTerminal(t *testing.T) {
	for body, want := range map[string]string{
		"plain text, tabs\tand\nlines": "plain text, tabs\tand\nlines\n",
		"\x1b[2J\r\x07":                `\x1b[2J\r\a` + "\n",
		"a line\n":                     "a line\n",
		"größer 日本":                    "größer 日本\n",
		"\xff\xfe":                     `\xff\xfe` + "\n",
		"\u202eevil\U000e0001":         `\u202eevil\U000e0001` + "\n",
		"":                             "\n",
	} {
		var out bytes.Buffer
		p := Printer{Out: &out, Format: Line, Terminal: true}
		if err := p.Print(Message{Body: []byte(body)}); err != nil || out.String() != want {
			t.Errorf("%q: got %q, %v; want %q", body, out.String(), err, want)
		}
	}
}

func TestJSON(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC)
	for body, want := range map[string]string{
		"text":     `{"time":"2026-01-02T03:04:05.000000006Z","kind":"pull","from":"1.2.3.4:5","node":"n","peer":"p","size":4,"body":"text"}`,
		"":         `{"time":"2026-01-02T03:04:05.000000006Z","kind":"pull","from":"1.2.3.4:5","node":"n","peer":"p","size":0,"body":""}`,
		"\xff\x00": `{"time":"2026-01-02T03:04:05.000000006Z","kind":"pull","from":"1.2.3.4:5","node":"n","peer":"p","size":2,"body_base64":"/wA="}`,
	} {
		var got []byte
		p := Printer{Format: JSON, Kind: "pull", JSON: func(r Record) (err error) { got, err = json.Marshal(r); return err }}
		if err := p.Print(Message{Body: []byte(body), From: "1.2.3.4:5", Node: "n", Peer: "p", Time: now}); err != nil || string(got) != want {
			t.Errorf("%q: got %s, %v; want %s", body, got, err, want)
		}
	}
}
