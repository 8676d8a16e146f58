package tunnel

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestResetSeenByWriteIsNotEOF(t *testing.T) {
	for _, want := range []error{syscall.ECONNRESET, io.EOF} {
		program, end := programAndEnd(t)
		defer end.finish(t.Context(), nil)
		if want != io.EOF {
			program.SetLinger(0)
		}
		program.Close()
		for err := error(nil); err == nil; {
			_, err = end.Write([]byte("upload"))
		}
		if _, err := end.Read(make([]byte, 1)); !errors.Is(err, want) {
			t.Errorf("the read ends with %v, want %v", err, want)
		}
	}
}

func unixPair(t *testing.T) (left, right net.Conn) {
	l, err := net.Listen("unix", "") // Linux chooses a name
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if left, err = net.Dial("unix", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if right, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	return left, right
}

func TestJoinEndsWhenAHalfClosedEndDisconnects(t *testing.T) {
	client, a := programAndEnd(t)
	silent, b := programAndEnd(t)
	left, right := unixPair(t)
	ended := make(chan error, 2)
	go func() { ended <- Join(t.Context(), a, newFramedEnd(left)) }()
	go func() { ended <- Join(t.Context(), b, newFramedEnd(right)) }()
	client.Write([]byte("request"))
	client.CloseWrite()
	if got, err := io.ReadAll(silent); string(got) != "request" || err != nil {
		t.Fatalf("read %q, %v; want request", got, err)
	}
	client.SetLinger(0)
	client.Close()
	for range 2 {
		testwait.Receive(t, "the end of Join", ended)
	}
}

func TestOneSocketForInputAndOutput(t *testing.T) {
	program, end := programAndEnd(t)
	defer end.finish(t.Context(), nil)
	duplicate := func() *os.File {
		file, err := end.(*socketEnd).conn.(*net.TCPConn).File()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { file.Close() })
		return file
	}
	server, far := programAndEnd(t)
	startJoin(t, Stdio(duplicate(), duplicate(), false), far)
	defer program.Close()
	server.CloseWrite()
	if _, err := io.ReadAll(program); err != nil {
		t.Error(err)
	}
}
