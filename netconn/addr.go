package netconn

// network is the name of the network in addresses and errors.
const network = "parley"

// Addr is one end of a connection. The RemoteAddr of a [Conn] has this type.
type Addr struct {
	Node     string
	Listener string // that was dialed; the same at both ends

	// Proven says that a certificate has proven Node. Without identities the name is only a claim.
	Proven bool

	// Tags are those of the certificate when the connection was made. They must not be modified.
	Tags map[string]string
}

// Network returns "parley".
func (*Addr) Network() string { return network }

// String returns the node's name, which is what Dial takes.
func (a *Addr) String() string { return a.Node }

// localAddr is the LocalAddr of a connection. Package http puts that into the context of a request,
// and of the RemoteAddr only the text.
type localAddr struct {
	Addr
	remote *Addr
}
