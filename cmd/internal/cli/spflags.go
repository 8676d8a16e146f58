package cli

import (
	"crypto/tls"
	"crypto/x509"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/spcat"
	"github.com/parley-mesh/parley/internal/boundedfile"
	"github.com/urfave/cli/v2"
)

// The flags of "parley sp" have the names and letters of nngcat's.

func spAddressFlags() []cli.Flag {
	return append([]cli.Flag{
		list("dial", "", "connect to `URL|NAME`: an address, or all providers of a name; repeatable"),
		list("listen", "", "listen on `URL|NAME`: on an address, or on a free port under a name; repeatable"),
		list("connect-local", "l", "connect to this `PORT` of 127.0.0.1; repeatable"),
		list("bind-local", "L", "listen on this `PORT` of 127.0.0.1; repeatable"),
		list("connect-ipc", "x", "connect to the unix socket at this `PATH`; repeatable"),
		list("bind-ipc", "X", "listen on a unix socket at this `PATH`; repeatable"),
	}, hidden([]cli.Flag{list("connect", "", "--dial, as nanocat has it"), list("bind", "", "--listen, as nanocat has it")})...)
}

func spBodyFlags() []cli.Flag {
	return []cli.Flag{
		text("data", "D", "the body, a `TEXT`", ""),
		withAliases(text("file", "F", "read the body from `FILE`, - for all of standard input", ""), "f"),
	}
}

func spSendFlags() []cli.Flag {
	return append(spBodyFlags(),
		boolean("lines", "", "each line of standard input is a message, also from a terminal"),
		text("delay", "d", "once there is a peer, wait this `TIME` before the first message: 500ms, or 2 for seconds", ""),
		text("interval", "i", "send every `TIME`, without end unless there is a --count", ""),
		integer("peers", "", "wait for `N` peers before the first message", 1),
		text("send-timeout", "", "give up when a message is not queued within `TIME`, including the wait for a peer (default: never)", ""),
	)
}

func spReceiveFlags() []cli.Flag {
	return []cli.Flag{
		text("recv-timeout", "", "give up when no message arrives for this `TIME` (default: never; surveyor: 5s)", ""),
		text("format", "", "print bodies as `FORMAT`: line, raw, ascii, quoted, hex, msgpack, json, or no (not at all)", "line"),
		boolean("raw", "", "print bodies as they are, and nothing else"),
		boolean("ascii", "A", "print bodies with a dot for each byte that is not printable ASCII"),
		boolean("quoted", "Q", "print bodies in quotes, with escapes as in C"),
		boolean("hex", "", "print bodies in quotes, as \\xhh"),
		boolean("msgpack", "", "print bodies as MessagePack's bin"),
		jsonFlag(),
	}
}

func spCountFlag(usage string) cli.Flag { return withAliases(integer("count", "C", usage, 0), "c") }

func spCommonFlags() []cli.Flag {
	flags := []cli.Flag{
		withAliases(integer("recv-maxsz", "Z", "the largest body, in `BYTES`, to receive or send; 0: the maximum, 16 MiB", 1<<20)),
		text("cacert", "", "TLS: `FILE` with the trusted authorities; a listener then requires client certificates, unless --insecure (default: the system's)", ""),
		text("cert", "E", "TLS: `FILE` with our certificate", ""),
		withAliases(text("tls-key", "", "TLS: `FILE` with the key of our certificate (default: that of --cert)", ""), "key"),
		boolean("insecure", "k", "TLS: do not verify the peer's certificate; with --join and no --identity: join an unsecured cluster"),
		boolean("silent", "q", "write only errors to standard error"),
		boolean("verbose", "v", "log connections and failed attempts to standard error"),
		list("join", "", "follow names without a local agent, through the seed at `HOST:PORT`; repeatable"),
		text("identity", "", "with --join: identity `DIRECTORY` from \"parley ca issue\"", ""),
		text("cluster", "", "`NAME` of the cluster of --join (default: none)", ""),
		text("key-file", "", "`FILE` with the gossip key of --join in base64", ""),
		text("profile", "", "timing of the gossip of --join: lan, wan or local (`NAME`)", "lan"),
	}
	return append(flags, agentAddressFlags()...)
}

// spTime reads a time: one with a unit, or seconds as nngcat has them.
func (c *call) spTime(name string) (time.Duration, error) {
	s := c.String(name)
	if s == "" || s == "-1" && strings.HasSuffix(name, "-timeout") { // nanocat's "never"
		return 0, nil
	}
	d, err := time.ParseDuration(s)
	if err != nil {
		var seconds float64
		if seconds, err = strconv.ParseFloat(s, 64); err == nil {
			d = time.Duration(seconds * float64(time.Second))
		}
	}
	if err != nil || d < 0 {
		return 0, usage("--%s is %s; write 500ms, or 2 for seconds", name, quote(s))
	}
	return d, nil
}

// spFormat is the one format that was asked for.
func (c *call) spFormat() (spcat.Format, error) {
	format, given := spcat.Line, ""
	set := func(flag string, f spcat.Format) error {
		if given != "" {
			return usage("--%s cannot be combined with --%s", given, flag)
		}
		given, format = flag, f
		return nil
	}
	if c.from["format"] > fromDefault {
		f, err := spcat.ParseFormat(c.String("format"))
		if err != nil {
			return "", usage("--format: %v", err)
		}
		if err := set("format", f); err != nil {
			return "", err
		}
	}
	for _, f := range []spcat.Format{spcat.Raw, spcat.ASCII, spcat.Quoted, spcat.Hex, spcat.Msgpack, spcat.JSON} {
		if c.Bool(string(f)) {
			if err := set(string(f), f); err != nil {
				return "", err
			}
		}
	}
	return format, nil
}

// spTLS is what the flags say of TLS, or nil when they and the addresses say nothing.
func (c *call) spTLS(addresses []spAddress) (*tls.Config, error) {
	ca, cert, key := c.String("cacert"), c.String("cert"), c.String("tls-key")
	// With --join it is said of the cluster, whose names may be offered without TLS.
	insecure := c.Bool("insecure") && len(c.StringSlice("join")) == 0
	listens, wanted := false, ca != "" || cert != "" || key != "" || insecure
	for _, a := range addresses {
		if strings.HasPrefix(a.url, "tls+") || strings.HasPrefix(a.url, "wss:") {
			wanted = true
			listens = listens || a.listen
		}
	}
	if !wanted {
		return nil, nil
	}
	// Programs that use NNG with mbedTLS 2 know no later version.
	cfg := &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: c.Bool("insecure")}
	if ca != "" {
		pem, err := boundedfile.Read(ca, maxPEMFile)
		if err != nil {
			return nil, usage("--cacert could not be read: %v", err)
		}
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(pem) {
			return nil, usage("--cacert %s has no certificate in PEM", ca)
		}
		cfg.RootCAs, cfg.ClientCAs = pool, pool
		if !cfg.InsecureSkipVerify {
			cfg.ClientAuth = tls.RequireAndVerifyClientCert
		}
	}
	switch {
	case cert != "":
		if key == "" {
			key = cert
		}
		pair, err := readKeyPair(cert, key)
		if err != nil {
			return nil, usage("--cert %s and --key %s are not a certificate and its key: %v", cert, key, err)
		}
		cfg.Certificates = []tls.Certificate{pair}
	case key != "":
		return nil, usage("--key needs --cert")
	case listens:
		return nil, usage("a listener with TLS needs a certificate: --cert FILE, and --key FILE if that is elsewhere")
	}
	return cfg, nil
}

// readKeyPair reads a certificate and its key. One file with both is read once, since it may be a pipe.
func readKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, err := boundedfile.Read(certFile, maxPEMFile)
	key := cert
	if err == nil && keyFile != certFile {
		key, err = boundedfile.Read(keyFile, maxPEMFile)
	}
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}
