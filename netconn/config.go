package netconn

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"time"
)

// Config sets the timeouts and limits of a [Network]. The zero value selects the defaults.
type Config struct {
	// DialTimeout applies separately to each step of a dial: connecting to a node, and the handshake. It also limits
	// the handshake of an incoming connection. The default is 10 s.
	DialTimeout time.Duration

	// LostAfter is how long connections stay open after their peer is marked as failed or left, if no data is
	// transferred. They therefore survive a shorter partition. The default is 10 s.
	LostAfter time.Duration

	// Linger is how long a closed connection keeps trying to deliver its remaining data to a peer that reads
	// none of it. The default is 1 minute.
	Linger time.Duration

	// Backlog limits the number of connections waiting for Accept on each listener. The default is 1,024.
	Backlog int

	// MaxAccepted limits the total number of incoming connections across all listeners. A single node may use
	// a quarter of them. The default is 16,384.
	MaxAccepted int

	Logger *slog.Logger // the default is slog.Default()
}

func (c Config) withDefaults() (Config, error) {
	c.Logger = cmp.Or(c.Logger, slog.Default())
	err := errors.Join(
		orDefault("DialTimeout", &c.DialTimeout, 10*time.Second),
		orDefault("LostAfter", &c.LostAfter, 10*time.Second),
		orDefault("Linger", &c.Linger, time.Minute),
		orDefault("Backlog", &c.Backlog, 1024),
		orDefault("MaxAccepted", &c.MaxAccepted, 16384),
	)
	return c, err
}

func orDefault[T int | time.Duration](name string, field *T, standard T) error {
	if *field < 0 {
		return fmt.Errorf("netconn: config: %s is %v; set a positive value, or 0 for the default", name, *field)
	}
	*field = cmp.Or(*field, standard)
	return nil
}

func (c *Config) maxPerPeer() int { return max(1, c.MaxAccepted/4) }
