package tunnel

import (
	"net"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

var spellings = map[string]string{ // "" means an error
	"22": "localhost:22", " :22": "localhost:22", "localhost:22": "localhost:22", "tcp://127.0.0.1:22": "127.0.0.1:22",
	"[::1]:22": "[::1]:22", "*:22": "0.0.0.0:22", "db.internal:5432": "db.internal:5432",
	"./a.sock": "./a.sock", "unix:a.sock": "a.sock", "unix:///run/a.sock": "/run/a.sock",
	"": "", "65536": "", "ssh": "", "a.sock": "", "8080:db:80": "", "http://localhost:80": "", "unix:": "", strings.Repeat("/a", 60): "",
}

func TestParseAddress(t *testing.T) {
	for text, want := range spellings {
		if a, err := ParseAddress(text); (err != nil) != (want == "") || err == nil && a.String() != want {
			t.Errorf("%q is %q, %v; want %q", text, a, err, want)
		}
	}
}

func FuzzParseAddress(f *testing.F) {
	for _, text := range []string{"22", "[::1]:22", "tcp://db:1", "unix:///a"} {
		fuzzing.Add(f, text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		a, err := ParseAddress(text)
		if err == nil && (!strings.Contains(text, a.Path) || a.Path != "" && a != Address{Path: a.Path}) {
			t.Errorf("%q is %#v", text, a)
		}
	})
}

func TestPortMeansBothLoopbacks(t *testing.T) {
	program, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		t.Skip("there is no IPv6:", err)
	}
	defer program.Close()
	a := Address{Port: uint16(program.Addr().(*net.TCPAddr).Port)}
	end, err := a.Dial(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	end.finish(t.Context(), nil)
	if l, err := Listen(a); err == nil {
		l.Close()
		t.Error("Listen succeeded although another program has the IPv6 port")
	}
}

func TestOnlyAStaleSocketIsReplaced(t *testing.T) {
	t.Chdir(t.TempDir())
	other, err := net.Listen("unix", "s")
	if err != nil {
		t.Fatal(err)
	}
	other.(*net.UnixListener).SetUnlinkOnClose(false)
	if _, err := Listen(Address{Path: "s"}); err == nil {
		t.Fatal("Listen replaced the socket of a running program")
	}
	other.Close()
	l, err := Listen(Address{Path: "s"})
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
}
