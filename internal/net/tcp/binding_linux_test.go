package tcp

import (
	"errors"
	"net"
	"testing"

	"github.com/parley-mesh/parley/internal/net/localuser"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/otheruser"
)

// A socket dials a name's port directly while its agent is down, when another user may have taken that port.
func TestPrivateBindingDoesNotDialAnotherUser(t *testing.T) {
	var ln net.Listener
	var err error
	otheruser.Do(t, func() { ln, err = net.Listen("tcp", "127.0.0.1:0") })
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	for _, private := range []bool{false, true} {
		conn, err := Options{Binding: underlay.Binding{Private: private}}.Dial(t.Context(), ln.Addr().String())
		if err == nil {
			_ = conn.Close()
		}
		if refused := errors.As(err, new(*localuser.OtherError)); refused != private {
			t.Errorf("with Private %t, the dial returned %v", private, err)
		}
	}
}
