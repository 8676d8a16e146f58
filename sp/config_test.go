package sp

import (
	"context"
	"errors"
	"go/build"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

func TestConfigDefaultsAndChecks(t *testing.T) {
	cfg, err := Config{}.normalized()
	if err != nil || cfg.MaxMessage != 1<<20+4096 || cfg.QueueBytes != 8<<20 || cfg.InFlight != 256 || cfg.MaxPipes != 1024 ||
		cfg.MaxPending != 128 || cfg.MaxPerPeer != 64 || cfg.HandshakeTimeout != 5*time.Second || cfg.StallTimeout != 10*time.Second || cfg.Logger == nil {
		t.Errorf("zero Config normalized to %+v, %v, want the defaults", cfg, err)
	}
	if _, err := (Config{MaxMessage: HardMaxMessage}).normalized(); err != nil {
		t.Error(err)
	}
	for field, cfg := range map[string]Config{
		"MaxMessage":       {MaxMessage: HardMaxMessage + 1},
		"QueueBytes":       {QueueBytes: -1},
		"TotalBytes":       {TotalBytes: -1},
		"InFlight":         {InFlight: -1},
		"Handling":         {Handling: -1},
		"MaxPipes":         {MaxPipes: -1},
		"MaxPending":       {MaxPending: -1},
		"MaxPerPeer":       {MaxPerPeer: -1},
		"HandshakeTimeout": {HandshakeTimeout: -1},
		"StallTimeout":     {StallTimeout: -1},
	} {
		_, err1 := ListenPuller("tcp://127.0.0.1:0", nil, cfg)
		_, err2 := DialPushConn(context.Background(), "tcp://127.0.0.1:1", cfg)
		for _, err := range []error{err1, err2} {
			if err == nil || !strings.Contains(err.Error(), field) {
				t.Errorf("invalid %s: got %v, want an error that names the field", field, err)
			}
		}
	}
}

func TestErrorsMatch(t *testing.T) {
	if !errors.Is(ErrClosed, net.ErrClosed) {
		t.Error("ErrClosed is not net.ErrClosed")
	}
	if !errors.Is(&LimitError{Size: 2, Limit: 1}, ErrTooLarge) {
		t.Error("LimitError is not ErrTooLarge")
	}
	why := errors.New("the operator changed her mind")
	ctx, cancel := context.WithCancelCause(context.Background())
	cancel(why)
	if err := await.Cause(ctx); !errors.Is(err, why) || !errors.Is(err, context.Canceled) {
		t.Errorf("Cause = %v, want the cause and context.Canceled", err)
	}
	err := wire.NetError(&net.OpError{Op: "dial", Net: "tcp", Err: errors.New("connection refused")})
	if err.Error() != "connection refused" {
		t.Errorf("NetError = %v, want \"connection refused\"", err)
	}
}

func TestDirectoryIdentityUsesFullRecords(t *testing.T) {
	dir := t.TempDir()
	a, err := pki.NewAuthority("c", pki.AuthorityConfig{})
	if err == nil {
		_, err = a.Issue(dir, "a", pki.Leaf{})
	}
	id, loadErr := identity.Load(dir)
	if err != nil || loadErr != nil {
		t.Fatal(err, loadErr)
	}
	node := new(access.HostField)
	access.HostOf(node).Identity = id
	if !(Config{}).withNodeOf(node).TLS.DynamicRecordSizingDisabled {
		t.Error("want a TLS config with DynamicRecordSizingDisabled")
	}
}

func TestInternalPackagesDoNotImportMangos(t *testing.T) {
	for _, dir := range []string{"queue", "stream", "wire"} {
		p, err := build.ImportDir("internal/"+dir, 0)
		if err != nil || strings.Contains(strings.Join(p.Imports, " "), "mangos") {
			t.Errorf("%s imports %v (error %v), want no mangos", dir, p.Imports, err)
		}
	}
}
