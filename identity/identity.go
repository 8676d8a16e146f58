package identity

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/fileerr"
)

// Identity holds a node's certificate and key, its trusted authorities, its revocation list and
// its policy. It is safe for concurrent use.
type Identity struct {
	dir     string
	current atomic.Pointer[state]

	reloadErr atomic.Pointer[error] // of the last Reload; nil if it succeeded

	mu    sync.Mutex // of those who replace current
	files [sha256.Size]byte

	unpackers sync.Pool // see compact.go

	certificates recent[Fingerprint, []byte] // in DER, for short seals; survives Reload
}

// state is what is in force between two changes. It is never changed, but for its caches.
type state struct {
	contents
	replaced chan struct{} // closed when the next state is installed

	// See published.go.
	published     published
	signed        []byte  // published, encoded
	revoked       revoked // by the file or by a published list
	revokedDigest string  // see Revocations

	peers  recent[string, *Peer]              // by their String
	leaves recent[[sha256.Size]byte, checked] // by their hash
}

// contents is what one reading of the directory gave.
type contents struct {
	cluster     string
	self        *Peer
	chain       tls.Certificate
	leaf        *x509.Certificate
	authorities []*x509.Certificate
	roots       *x509.CertPool
	compact     []byte  // leaf, as seals carry it
	listed      revoked // in the file
	policy      *policy
	warnings    []Warning
}

// Load reads an identity directory, as Authority.Issue writes it. An error names the file and
// its fault.
func Load(dir string) (*Identity, error) {
	id := &Identity{dir: dir}
	if _, err := id.Reload(); err != nil {
		return nil, err
	}
	return id, nil
}

// Reload reads the directory again and reports whether it changed. The result applies to later
// checks. Connections stay open; their owners close those of peers that are now rejected.
//
// After an error nothing changes. It is an error if revoked or policy has vanished, or if the
// certificate names another node or cluster.
//
// A running cluster.Node reloads every ten seconds, and at once on its ReloadIdentity.
func (id *Identity) Reload() (changed bool, err error) {
	id.mu.Lock()
	defer id.mu.Unlock()
	changed, err = id.reload()
	if err != nil {
		id.reloadErr.Store(&err)
	}
	return changed, err
}

// reload clears reloadErr before it announces a change, so that Warnings is up to date by then.
func (id *Identity) reload() (changed bool, err error) {
	s, files, err := id.read()
	if err != nil {
		return false, fmt.Errorf("identity: %w", err)
	}
	old := id.current.Load()
	if old != nil && files == id.files && bytes.Equal(s.signed, old.signed) {
		id.reloadErr.Store(nil)
		return false, nil
	}
	if old != nil && (old.self.Name != s.self.Name || old.cluster != s.cluster) {
		return false, fmt.Errorf("identity: %s is now for %s of %s; this node is %s of %s, until it is started again",
			filepath.Join(id.dir, FileCertificate), s.self.Name, s.cluster, old.self.Name, old.cluster)
	}
	id.current.Store(s)
	id.files = files
	id.reloadErr.Store(nil)
	if old != nil {
		close(old.replaced)
	}
	return true, nil
}

// Changed returns a channel that is closed when Reload next finds a change, or AcceptPublished makes one.
func (id *Identity) Changed() <-chan struct{} { return id.current.Load().replaced }

// Dir returns the directory given to Load.
func (id *Identity) Dir() string { return id.dir }

// Name returns the node's name.
func (id *Identity) Name() string { return id.current.Load().self.Name }

// Cluster returns the name of the node's cluster.
func (id *Identity) Cluster() string { return id.current.Load().cluster }

// Certificate returns the node's certificate, which must not be modified.
func (id *Identity) Certificate() *x509.Certificate { return id.current.Load().leaf }

func (id *Identity) read() (*state, [sha256.Size]byte, error) {
	sum := sha256.New()
	note := func(b []byte, err error) ([]byte, error) {
		fmt.Fprintf(sum, "%d ", len(b))
		sum.Write(b)
		return b, err
	}
	fault := func(name string, err error) (*state, [sha256.Size]byte, error) {
		return nil, [sha256.Size]byte{}, fileerr.In(name, fmt.Errorf("%s: %w", filepath.Join(id.dir, name), err))
	}
	s := &state{contents: contents{roots: x509.NewCertPool()}, replaced: make(chan struct{})}
	var err error
	if s.authorities, err = readAuthorities(id.dir); err != nil {
		return nil, [sha256.Size]byte{}, fileerr.In(FileAuthority, err)
	}
	for _, a := range s.authorities {
		s.roots.AddCert(a)
		_, _ = note(a.Raw, nil)
	}
	text, err := note(read(id.dir, FileCertificate, false))
	if err != nil {
		return nil, [sha256.Size]byte{}, err
	}
	secret, err := note(readSecret(id.dir, FileKey))
	if err != nil {
		return nil, [sha256.Size]byte{}, err
	}
	key, err := parseKey(filepath.Join(id.dir, FileKey), secret)
	if err != nil {
		return nil, [sha256.Size]byte{}, err
	}
	s.chain = tls.Certificate{Certificate: blocks(text, pemCertificate), PrivateKey: key}
	if len(s.chain.Certificate) == 0 {
		return fault(FileCertificate, notPEM("certificate", text))
	}
	if s.leaf, err = x509.ParseCertificate(s.chain.Certificate[0]); err != nil {
		return fault(FileCertificate, err)
	}
	s.chain.Leaf = s.leaf
	if !matches(s.leaf, key) {
		return fault(FileCertificate, fmt.Errorf("its key is not the one in %s; a new certificate has both", FileKey))
	}
	if s.cluster, s.self, err = PeerOf(s.leaf); err != nil {
		return fault(FileCertificate, err)
	}
	old := id.current.Load()
	if text, err = note(id.readList(FileRevoked, old != nil && old.listed.isThere())); err != nil {
		return nil, [sha256.Size]byte{}, fileerr.In(FileRevoked, err)
	}
	if text == nil {
		s.warnings = misnamed(id.dir, FileRevoked)
	} else if s.listed, s.warnings, err = parseLines(FileRevoked, text, parseRevoked); err != nil {
		return fault(FileRevoked, err)
	}
	s.revoked = s.listed
	if text, err = note(id.readList(FilePolicy, old != nil && old.policy != nil)); err != nil {
		return nil, [sha256.Size]byte{}, fileerr.In(FilePolicy, err)
	}
	if err := s.setPolicy(id.dir, text); err != nil {
		return fault(FilePolicy, err)
	}
	// What others would refuse must not be found out by their refusals. A clock that is wrong
	// here is named as well as a certificate that is old. One that is in use already, and has expired or is revoked, does
	// not keep this node from hearing who else is revoked.
	inUse := old != nil && old.leaf.Equal(s.leaf)
	if _, err = s.check(s.leaf, time.Now()); err != nil && !(inUse && (errors.Is(err, ErrExpired) || errors.Is(err, ErrRevoked))) {
		if errors.Is(err, ErrStranger) && len(s.chain.Certificate) > 1 {
			err = fmt.Errorf("%w; chains are not followed, so take the certificate of %q and append it to %s on every node", err, s.leaf.Issuer, FileAuthority)
			err = fileerr.WithCure(err)
		}
		return fault(FileCertificate, err)
	}
	if inUse && slices.EqualFunc(old.authorities, s.authorities, (*x509.Certificate).Equal) {
		s.compact = old.compact // a compressor takes a megabyte, and a node reloads every few seconds
	} else if s.compact, err = id.pack(s); err != nil {
		return fault(FileCertificate, err)
	}
	// Only now: a node that a stored list rejects must be able to start, or it would never hear that this was lifted.
	s.readPublished(id.dir, old)
	fmt.Fprint(sum, s.warnings) // a misnamed file is a change, too
	return s, [sha256.Size]byte(sum.Sum(nil)), nil
}

// setPolicy parses the policy of dir and adds its warnings. text is nil if there is no such file.
func (s *state) setPolicy(dir string, text []byte) error {
	if text == nil {
		s.warnings = append(s.warnings, misnamed(dir, FilePolicy)...)
		return nil
	}
	p, warnings, err := parseLines(FilePolicy, text, func(b []byte) (*policy, error) { return parsePolicy(bytes.NewReader(b)) })
	if err != nil {
		return err
	}
	s.policy, s.warnings = p, slices.Concat(s.warnings, warnings, p.warnings)
	return nil
}

// TLS returns a configuration for mutual TLS 1.3, for listening and for dialing. It follows
// Reload. The handshake accepts any valid node of the cluster; use Peer to check which one.
func (id *Identity) TLS() *tls.Config {
	return &tls.Config{
		MinVersion:     tls.VersionTLS13,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &id.current.Load().chain, nil },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &id.current.Load().chain, nil
		},
		ClientAuth: tls.RequireAnyClientCert,
		// A node is known by its name, wherever it is: VerifyConnection does what
		// package tls would do for a host's name.
		InsecureSkipVerify: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			_, err := id.Peer(&cs)
			return err
		},
		SessionTicketsDisabled: true, // so that no session outlives its certificate
	}
}

// Peer authenticates the other end of a connection. Call it after the handshake, after Changed,
// and when the peer's certificate expires.
//
// Errors: *PeerError.
func (id *Identity) Peer(cs *tls.ConnectionState) (*Peer, error) {
	if cs == nil || len(cs.PeerCertificates) == 0 {
		return nil, &PeerError{Err: ErrNoCertificate}
	}
	return id.current.Load().check(cs.PeerCertificates[0], time.Now())
}
