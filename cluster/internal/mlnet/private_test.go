package mlnet

import (
	"net"
	"testing"

	"github.com/parley-mesh/parley/internal/net/localuser"
)

type clusterCookies struct {
	Cookies
	isOpen bool
}

func (c clusterCookies) HasOpenMember() bool { return c.isOpen }

func TestOnlyAnOpenClusterAdmitsAnUnidentifiedCaller(t *testing.T) {
	for name, test := range map[string]struct {
		err           error
		isOpen, admit bool
	}{
		"closed socket, open cluster":    {err: localuser.ErrClosed, isOpen: true, admit: true},
		"closed socket, private cluster": {err: localuser.ErrClosed},
		"other user, open cluster":       {err: &localuser.OtherError{UID: 1000}, isOpen: true},
	} {
		var reported error
		cfg := Config{Cookies: clusterCookies{isOpen: test.isOpen}, OnReject: func(_ net.Addr, err error) { reported = err }}
		if admit := cfg.judgeCaller(&net.TCPAddr{}, test.err); admit != test.admit || (reported == nil) != admit {
			t.Errorf("%s: admitted is %v, and the reported rejection is %v", name, admit, reported)
		}
	}
}
