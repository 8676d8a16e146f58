package netconn

const network = "parley"

// Addr is the address of one end of a connection. The RemoteAddr method of a [Conn] returns an *Addr.
type Addr struct {
	Node     string
	Listener string // the name of the listener that was dialed; the same at both ends

	// Proven reports whether Node was authenticated by a certificate. In an unsecured cluster, the name is
	// unverified.
	Proven bool

	// Tags holds the certificate's tags at the time the connection was established. It must not be modified.
	Tags map[string]string
}

// Network returns "parley".
func (*Addr) Network() string { return network }

// String returns the node's name, which can be passed to Dial.
func (a *Addr) String() string { return a.Node }

// localAddr is the LocalAddr of a connection. It also carries the remote address, because package http stores the
// LocalAddr in a request's context but keeps only the text of the RemoteAddr.
type localAddr struct {
	Addr
	remote *Addr
}
