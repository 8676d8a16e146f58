package charter

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"unicode"

	"github.com/parley-mesh/parley/codec"
)

// The text of an invitation is the prefix followed by the URL-safe base64 encoding of: the pin, the secret,
// length-prefixed fields for the cluster, the name and each seed, and a CRC-32 of the preceding bytes. The plus sign
// in the prefix ensures that no host name is mistaken for an invitation.
const (
	invitationPrefix = "parley1+"
	pinSize          = 16
	secretSize       = 16

	// MaxSeeds is the maximum number of seeds in an invitation.
	MaxSeeds = 8

	// MaxInvitation is the maximum length of an invitation's text, in bytes.
	MaxInvitation = 8 << 10
)

// Invitation is the secret with which a machine joins a cluster. Reveal returns the secret text; String omits it.
type Invitation struct {
	Cluster string
	Name    string // a name or a pattern
	Seeds   []string

	pin    [pinSize]byte     // hash of the CA certificate
	secret *[secretSize]byte // a pointer, so that %v and %#v do not print the secret
}

func (i Invitation) String() string { return "the invitation for " + i.Name }

func (i Invitation) Reveal() string {
	b := slices.Concat(i.pin[:], i.secret[:])
	b = appendFields(b, i.Cluster, i.Name)
	b = appendFields(b, i.Seeds...)
	b = binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
	return invitationPrefix + base64.RawURLEncoding.EncodeToString(b)
}

// HasInvitation reports whether text contains an invitation's prefix, and must therefore not be shown.
func HasInvitation(text string) bool {
	return strings.Contains(strings.ToLower(text), invitationPrefix)
}

var ErrDamaged = errors.New("the invitation is truncated or altered, possibly by an email client; copy the whole invitation again")

// ParseInvitation parses the text of an invitation. It ignores any text before the prefix, as well as white space and
// quotation marks. Errors never quote the text.
func ParseInvitation(text string) (Invitation, error) {
	if len(text) > MaxInvitation {
		return Invitation{}, fmt.Errorf("not an invitation: it is longer than %d bytes", MaxInvitation)
	}
	text = strings.Replace(text, "Parley1+", invitationPrefix, 1) // phones capitalize the start of a message
	_, encoded, found := strings.Cut(strings.Map(dropWrapping, text), invitationPrefix)
	if !found {
		return Invitation{}, errors.New(`not an invitation: the output of "parley ca invite" begins with "parley1" and a plus sign`)
	}
	b, err := base64.RawURLEncoding.DecodeString(encoded)
	end := len(b) - crc32.Size
	if err != nil || end < 0 || crc32.ChecksumIEEE(b[:end]) != binary.BigEndian.Uint32(b[end:]) {
		return Invitation{}, ErrDamaged
	}
	r := fieldReader{rest: b[:end]}
	var i Invitation
	i.pin = [pinSize]byte(r.fixed(pinSize))
	i.secret = (*[secretSize]byte)(r.fixed(secretSize))
	i.Cluster = string(r.field())
	i.Name = string(r.field())
	i.Seeds = r.remainingFields()
	if r.short || codec.ValidName(i.Cluster) != nil || validPattern(i.Name) != nil || validSeeds(i.Seeds) != nil {
		return Invitation{}, ErrDamaged
	}
	return i, nil
}

// dropWrapping removes the characters that editors, shells and mail programs insert around and into a long word.
func dropWrapping(r rune) rune {
	if unicode.In(r, unicode.White_Space, unicode.Quotation_Mark, unicode.Cf) || strings.ContainsRune("`<>\\=.,;", r) {
		return -1
	}
	return r
}

// SeedsWith returns the valid seeds in more, followed by the invitation's seeds, without duplicates and up to
// MaxSeeds in total.
func (i Invitation) SeedsWith(more []string) (seeds []string) {
	for _, seed := range slices.Concat(more, i.Seeds) {
		if !slices.Contains(seeds, seed) && validSeeds(append(seeds, seed)) == nil {
			seeds = append(seeds, seed)
		}
	}
	return seeds
}

func validSeeds(seeds []string) error {
	if len(seeds) > MaxSeeds {
		return fmt.Errorf("an invitation can contain up to %d seeds, not %d", MaxSeeds, len(seeds))
	}
	for _, seed := range seeds {
		odd := strings.ContainsFunc(seed, func(r rune) bool { return r <= ' ' || r > '~' })
		if odd || seed == "" || len(seed) > maxField || strings.HasPrefix(strings.ToLower(seed), "exec:") {
			return fmt.Errorf("%.80q cannot be a seed in an invitation; use an address or a DNS name", seed)
		}
	}
	return nil
}

func (i Invitation) key() ed25519.PrivateKey {
	seed := digestOf("invitation", i.pin[:], i.secret[:])
	return ed25519.NewKeyFromSeed(seed[:])
}

func (i Invitation) Grant() ID { return KeyOf(i.key().Public()).id() }

func (i Invitation) Pins(authority *x509.Certificate) bool { return pinOf(authority) == i.pin }

func pinOf(authority *x509.Certificate) [pinSize]byte {
	digest := digestOf("pin", authority.Raw)
	return [pinSize]byte(digest[:])
}

// Apply returns an application: a NodeCert that contains the node's admission but no issuer's signature. The node
// presents it to request a certificate.
func (i Invitation) Apply(name string, key Key) *NodeCert {
	p := &NodeCert{Cluster: i.Cluster, Name: name, Key: key, Grant: i.Grant()}
	p.admission = ed25519.Sign(i.key(), p.admissionDigest())
	return p
}
