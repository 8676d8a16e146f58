package wiring

// SocketError is a failed operation of package sp. Package unicast unwraps it, because its own errors already
// include the operation and the address.
type SocketError struct {
	Op  string // including the address, as in "dial tcp://10.0.0.1:4000"
	Err error
}

var _ Reasoner = (*SocketError)(nil)

func (e *SocketError) Error() string  { return "sp: " + e.Op + ": " + e.Err.Error() }
func (e *SocketError) Unwrap() error  { return e.Err }
func (e *SocketError) Reason() string { return e.Err.Error() }
