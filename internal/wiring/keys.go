package wiring

// KeyElsewhereError is the reason why a retry was not sent: its receiver is not the instance that may have handled an
// earlier call with the same idempotency key.
type KeyElsewhereError struct {
	Earlier, Now string // the nodes that the two calls were addressed to
}

func (e KeyElsewhereError) Error() string {
	change := "it has restarted since"
	if e.Earlier != e.Now {
		change = "the owner is now " + e.Now
	}
	return "the retry was not sent, because " + e.Earlier + " may have handled a message with this idempotency key, and " + change
}
