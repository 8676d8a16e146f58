package admin

import "time"

// SetRejoinTime changes how long d keeps the known providers after the agent has restarted.
func (d *Directory) SetRejoinTime(t time.Duration) { d.rejoin = t }
