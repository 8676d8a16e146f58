// Package natsd runs a NATS server inside the calling process.
package natsd

import (
	"cmp"
	"errors"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// Start starts a server on a free port and returns its URL. The default host is loopback.
// The server runs until the process exits.
func Start(o server.Options) (url string, err error) {
	o.Host, o.Port, o.NoLog, o.NoSigs = cmp.Or(o.Host, "127.0.0.1"), server.RANDOM_PORT, true, true
	s, err := server.NewServer(&o)
	if err != nil {
		return "", err
	}
	go s.Start()
	if !s.ReadyForConnections(30 * time.Second) {
		return "", errors.New("the NATS server did not start")
	}
	return s.ClientURL(), nil
}
