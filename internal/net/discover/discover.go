// Package discover resolves the seeds dns+srv://NAME, mdns://CLUSTER and exec:COMMAND to addresses.
package discover

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/auth/redact"
)

const (
	SRV  = "dns+srv://"
	MDNS = "mdns://"
	Exec = "exec:"
)

const Timeout = 10 * time.Second

// Source is a seed that resolves to a list of addresses.
type Source struct {
	Kind string // SRV, MDNS or Exec; empty for an ordinary seed
	Arg  string // the rest of the seed
}

// Parse splits a seed into its kind and argument. It treats "exec:7946" as an ordinary seed: a port on a host named
// exec.
func Parse(seed string) Source {
	for _, kind := range []string{SRV, MDNS, Exec} {
		if arg, ok := strings.CutPrefix(seed, kind); ok {
			port, _, _ := strings.Cut(strings.ReplaceAll(arg, ",", " "), " ") // the port may be followed by more seeds
			if _, err := strconv.ParseUint(port, 10, 16); err != nil || kind != Exec {
				return Source{kind, arg}
			}
		}
	}
	return Source{}
}

type Finder struct {
	Resolver *net.Resolver                                             // for SRV; nil uses the system's resolver
	From     netip.Addr                                                // for MDNS: search this address's network; zero searches all IPv4 networks
	Run      func(ctx context.Context, command string) ([]byte, error) // for Exec: returns the command's output
}

// Find returns at least one address, as HOST or HOST:PORT, or an error. It does not validate the addresses. SRV
// records are ordered by priority and weight, and other addresses randomly.
func (f Finder) Find(ctx context.Context, s Source) (found []string, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, Timeout, fmt.Errorf("no addresses within %v", Timeout))
	defer cancel()
	switch s.Kind {
	case SRV:
		found, err = f.lookupSRV(ctx, s.Arg)
	case MDNS:
		found, err = browse(ctx, f.From, s.Arg)
	default:
		found, err = f.run(ctx, s.Arg)
	}
	if err != nil && ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if s.Kind != SRV {
		rand.Shuffle(len(found), func(i, j int) { found[i], found[j] = found[j], found[i] })
	}
	return found, err
}

func (f Finder) lookupSRV(ctx context.Context, name string) (found []string, err error) {
	_, records, err := f.Resolver.LookupSRV(ctx, "", "", name) // valid records may come with an error
	for _, r := range records {
		if r.Target != "." && r.Port != 0 {
			found = append(found, net.JoinHostPort(r.Target, strconv.Itoa(int(r.Port))))
		}
	}
	switch {
	case len(found) > 0:
		return found, nil
	case err == nil:
		err = errors.New("the SRV records list no host")
	}
	return nil, err
}

var ErrInvitation = errors.New("the command printed an invitation, but a seed command must print addresses; " +
	"save the invitation in a file and pass --retry-join file:PATH, or in Go set Config.Invitation")

// run runs a seed command. It keeps secrets out of its results and errors, because both are logged, and the results are
// also looked up in DNS.
func (f Finder) run(ctx context.Context, command string) ([]string, error) {
	output, err := f.Run(ctx, command)
	if err != nil {
		return nil, withoutSecrets(err)
	}
	words := splitOutput(string(output))
	if slices.ContainsFunc(words, redact.HasInvitation) {
		return nil, ErrInvitation // the other words may be wrapped lines of the invitation
	}
	if found := slices.DeleteFunc(slices.Clone(words), redact.HasLongWord); len(found) > 0 {
		return found, nil
	}
	if len(words) > 0 {
		return nil, errors.New("the command printed no address, only words that are too long to be addresses and may be secrets")
	}
	return nil, errors.New("the command printed no address")
}

func withoutSecrets(err error) error {
	switch text := err.Error(); {
	case redact.HasInvitation(text):
		return ErrInvitation
	case redact.HasLongWord(text):
		return errors.New(redact.LongWords(text))
	}
	return err
}

func splitOutput(output string) (found []string) {
	for line := range strings.Lines(output) {
		line, _, _ = strings.Cut(line, "#")
		found = append(found, strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(" \t\r\n,\"'\ufeff", r) })...)
	}
	return found
}
