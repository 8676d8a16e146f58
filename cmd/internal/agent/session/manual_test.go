package session_test

import (
	"bufio"
	"net"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestSessionMatchesProtocolReference(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../../docs/reference/protocol.md")
	if err != nil {
		t.Fatal(err)
	}
	blocks := regexp.MustCompile("(?s)```text\n(.*?)```").FindAllStringSubmatch(strings.ReplaceAll(string(page), "\r", ""), -1)
	session, request := blocks[0][1]+blocks[len(blocks)-1][1], blocks[1][1]

	conn, err := net.Dial("unix", startAgent(t, "shop", "--map", "flags").info.Socket)
	if err != nil {
		t.Fatal(err)
	}
	p, in := newPeer(t, conn, nil), bufio.NewScanner(conn)
	conn.SetReadDeadline(time.Now().Add(testwait.Limit))
	p.write([]byte(strings.ReplaceAll(request, "\n", "\r\n")))
	for in.Scan() && in.Text() != "" {
	}
	varying := regexp.MustCompile(`"(instance|time|id|timeout_ms)":("[^"]+"|\d+)`)
	for line := range strings.Lines(session) {
		if said, ok := strings.CutPrefix(line, "> "); ok {
			p.write([]byte(said))
			continue
		}
		in.Scan()
		if got := "< " + in.Text() + "\n"; varying.ReplaceAllString(got, "$1") != varying.ReplaceAllString(line, "$1") {
			t.Fatalf("got\n%swant, as on the page,\n%s(%v)", got, line, in.Err())
		}
	}
}
