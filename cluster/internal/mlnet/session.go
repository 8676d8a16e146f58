package mlnet

import (
	"crypto/tls"
	"net"
)

// SessionOf returns the TLS state of a TLS connection or a ControlStream, and otherwise nil.
func SessionOf(conn net.Conn) *tls.ConnectionState {
	switch conn := conn.(type) {
	case *ControlStream:
		return conn.TLS
	case *tls.Conn:
		return new(conn.ConnectionState())
	}
	return nil
}

// Session returns the TLS state of the ticket's stream, or nil.
func (ticket *DialTicket) Session() *tls.ConnectionState {
	if ticket.stream == nil {
		return nil
	}
	return SessionOf(ticket.stream.Conn)
}
