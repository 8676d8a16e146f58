// Package degrade lets the agent start although the file of its outbox or inbox is unusable. The store is then
// disabled: its calls fail, and its Stats report the cause. An agent may be the only way to reach its machine,
// whereas a program that embeds a node gets the error and decides for itself.
package degrade

// Each function enables that behaviour in config, a pointer to an outbox.Config or an outbox.InboxConfig.
// Package outbox sets the variables when it is initialized.
var (
	Outbox func(config any)
	Inbox  func(config any)
)
