package budget

// Programs can reach this package's types through unicast.Messenger.Budget, so their released methods must stay.

// Give is the released name of [Account.Release].
//
// Deprecated: Use Release.
func (a *Account) Give(bytes int) { a.Release(bytes) }

// Give is the released name of [Shared.Release].
//
// Deprecated: Use Release.
func (s *Shared) Give(bytes int) { s.Release(bytes) }
