package mlnet

import (
	"bytes"
	"log"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestLogAdapter(t *testing.T) {
	for _, c := range []struct {
		line  string
		level string
		text  string
	}{
		{"[DEBUG] memberlist: Stream connection from=127.0.0.1:1", "DEBUG", `msg="Stream connection from=127.0.0.1:1"`},
		{"[INFO] memberlist: Suspect node1~0123456789abcdef has failed, no acks received", "DEBUG", `msg="Suspect node1 has failed, no acks received"`},
		{"[WARN] memberlist: Refuting a suspect message (from: node2~fedcba9876543210)", "INFO", `(from: node2)`},
		{"[WARN] memberlist: ignoring alive message for 'x': no", "DEBUG", "ignoring"},
		{"[WARN] memberlist: handler queue full, dropping message (3)", "WARN", "handler queue full"},
		{"[ERR] memberlist: Push/Pull with node1~0123456789abcdef failed: EOF", "INFO", "Push/Pull with node1 failed"},
		{"[ERR] memberlist: Decrypt packet failed: no installed keys", "WARN", "Decrypt packet failed"},
		{"[ERROR] memberlist: Failed to encrypt local state: x", "ERROR", "Failed to encrypt"},
		{"[ERR] memberlist: failed to receive and remove the stream label header: EOF from=1", "DEBUG", "label header"},
		{"[WARN] memberlist: Was able to connect to node1~0123456789abcdef over TCP but UDP probes failed, network may be misconfigured", "WARN",
			"to node1 over TCP but UDP probes failed: the two nodes have different gossip keys, or the network"},
		{"Err: Could not set the deadline: x", "WARN", "deadline"},
	} {
		var out bytes.Buffer
		a := NewLogAdapter(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", "n"), time.Second)
		log.New(a, "", 0).Print(c.line)
		got := out.String()
		if !strings.Contains(got, "level="+c.level+" ") || !strings.Contains(got, c.text) || !strings.Contains(got, "component=memberlist") || !strings.Contains(got, "node=n") {
			t.Errorf("line %s\ngot %s\nwant level %s and %s", c.line, got, c.level, c.text)
		}
	}
}

// LogAdapter recognizes lines by their text.
func TestMemberlistLogTexts(t *testing.T) {
	dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/hashicorp/memberlist").Output()
	if err != nil {
		t.Skip("needs the go command: ", err)
	}
	var source []byte
	for _, file := range []string{"memberlist.go", "net.go", "state.go"} {
		b, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(dir)), file))
		if err != nil {
			t.Fatal(err)
		}
		source = append(source, b...)
	}
	texts := []string{blamesNetwork}
	for _, rule := range memberlistLevels {
		texts = append(texts, "] memberlist: "+rule.prefix)
	}
	for _, text := range texts {
		if !bytes.Contains(source, []byte(text)) {
			t.Errorf("memberlist does not log %q", text)
		}
	}
}
