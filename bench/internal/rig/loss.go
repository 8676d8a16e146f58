package rig

import "fmt"

// SetLoss makes the host drop a random percentage of the packets that it receives from other hosts. Zero removes the
// loss. Dropped packets still count as traffic. SetLoss needs nft.
func (h Host) SetLoss(percent int) {
	commands := []string{"add table ip loss", "delete table ip loss"} // deleting a missing table would fail
	if percent > 0 {
		commands = append(commands, fmt.Sprintf(
			"table ip loss { chain input { type filter hook input priority 0; iifname eth0 numgen random mod 100 < %d drop; }; }", percent))
	}
	h.batch("nft", commands...)
}
